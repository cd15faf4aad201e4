# Wraps the files that make-packages has staged in the directory `tree`. The scripts match those in ../deb.

# The programs are stripped already, and the bundled libraries must stay as they are.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_filedigest_algorithm 8
%global _binary_payload w9.zstdio
%global _buildhost localhost
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1

Name: etcfs
Version: %{etcfs_version}
Release: %{etcfs_release}
Summary: Cluster filesystem on etcd and a shared block device
License: Apache-2.0 AND LicenseRef-Bundled-Libraries
Packager: %{getenv:ETCFS_PACKAGER}
# Other packages must not take the bundled libraries for the system's.
AutoReqProv: no
Requires: /usr/bin/mount, coreutils, grep, sed
Requires(post): coreutils, grep, sed
Requires(preun): coreutils, grep, sed
Recommends: logrotate

%description
EtcFS is a POSIX filesystem that several hosts mount at the same time. It
keeps metadata in etcd and file data on one SAN, iSCSI or NVMe-oF device.

This package contains the FUSE daemon, the mount helpers, etcfsctl and the
libraries that they need.

%install
cp -a '%{tree}/.' '%{buildroot}'

%post
/usr/libexec/etcfs/selinux-module install || true
# A daemon that refuses the reload keeps serving with the previous version, and the helper warns about it.
/usr/libexec/etcfs/running-mounts reload || true
if [ -e /usr/local/sbin/etcfs ]; then
  echo "etcfs: warning: the installation in /usr/local hides this package's programs and unit," \
    "and its mounts were not reloaded; see /usr/share/doc/etcfs/docs/install.md" >&2
fi

# A kickstart or an image build may install the policy after this package.
%posttrans
/usr/libexec/etcfs/selinux-module install || true

%preun
# The argument is the number of versions that remain.
if [ "$1" = 0 ]; then /usr/libexec/etcfs/running-mounts prepare-removal || true; fi
if [ "$1" = 0 ]; then /usr/libexec/etcfs/selinux-module remove || true; fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi

%files
%defattr(-,root,root,-)
%dir /etc/etcfs
%config(noreplace) /etc/logrotate.d/etcfs
%dir /etc/needrestart
%dir /etc/needrestart/conf.d
%config(noreplace) /etc/needrestart/conf.d/etcfs.conf
/usr/bin/*
/usr/sbin/*
/usr/lib/etcfs
%dir /usr/lib/firewalld
%dir /usr/lib/firewalld/services
/usr/lib/firewalld/services/etcfs.xml
/usr/lib/systemd/system/*
/usr/libexec/etcfs
/usr/share/etcfs
/usr/share/bash-completion/completions/*
%dir /usr/share/zsh
%dir /usr/share/zsh/site-functions
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/etcfs
%doc /usr/share/man/man8/*
%license /usr/share/licenses/etcfs
