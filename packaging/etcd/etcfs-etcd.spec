# Wraps the files that make-etcd-packages has staged in the directory `tree`.

%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_filedigest_algorithm 8
%global _binary_payload w9.zstdio
%global _buildhost localhost
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1

Name: etcfs-etcd
Version: %{etcd_version}
Release: %{etcd_release}
Summary: etcd for the EtcFS cluster filesystem
License: Apache-2.0 AND LicenseRef-Bundled-Libraries
Packager: %{getenv:ETCFS_PACKAGER}
AutoReqProv: no
Requires: libc.so.6(GLIBC_2.34)(64bit)
Requires(post): /usr/sbin/useradd, coreutils
Recommends: etcfs

%description
An etcd of a version that EtcFS advises, for "etcfsctl cluster". It has its own
paths, user, unit and ports, and so coexists with any other etcd. Installing it
starts nothing, and removing it keeps the data.

%install
cp -a '%{tree}/.' '%{buildroot}'

%post
/usr/libexec/etcfs-etcd/configure

%files
%defattr(-,root,root,-)
/usr/bin/etcfs-etcdctl
/usr/lib/systemd/system/etcfs-etcd.service
/usr/libexec/etcfs-etcd
%license /usr/share/doc/etcfs-etcd
