"""OpenAFS servers on EtcFS and on local filesystems. Start with run.py."""
