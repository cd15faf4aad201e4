"""EtcFS beside GFS2, OCFS2 and NFS in the guests. tests/vm/compare.py is the command."""
