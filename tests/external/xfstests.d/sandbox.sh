#!/usr/bin/env bash
# Sets up etcd, two filesystems, users and mount helpers in new namespaces, then runs ./check with the arguments.
# Everything disappears with the namespaces. The exit status does not depend on the tests' results.
set -euo pipefail
if [ $$ != 1 ]; then
  echo "$0: start this script through tests/external/xfstests" >&2
  exit 2
fi
export ETCFS_SUPPORT=${0%/*} ETCFS_ETCD=127.0.0.1:2379
top=/run/xfstests
umask 022

# overlay LOWER TARGET: a writable view whose changes stay in memory.
overlay() {
  local dir
  dir=$(mktemp -d -p $top)
  mkdir "$dir"/{lower,upper,work}
  mount --bind "$1" "$dir/lower"
  mount -t overlay -o "lowerdir=$dir/lower,upperdir=$dir/upper,workdir=$dir/work" overlay "$2"
}

ip link set lo up
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p $top/{suite,test,scratch,home}
mkdir -m 1777 $top/tmp
etcd --data-dir $top/etcd --listen-client-urls "http://$ETCFS_ETCD" --advertise-client-urls "http://$ETCFS_ETCD" \
  --listen-peer-urls http://127.0.0.1:2380 --logger zap --log-level warn >"$RESULT_BASE/etcd.log" 2>&1 &

if [ "$ETCFS_DROP_CACHES" = yes ]; then sink=/proc/sys/vm/drop_caches; else sink=/dev/null; fi
mount --bind $sink /proc/sys/vm/drop_caches
mount --rbind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys
[ ! -e /dev/kmsg ] || mount --bind /dev/null /dev/kmsg

overlay /etc /etc
for user in fsgqa fsgqa2 123456-fsgqa; do
  id $user >/dev/null 2>&1 || useradd --no-log-init --user-group -m -d $top/home/$user -s /bin/bash $user
done

overlay /sbin/ /sbin/
for helper in {mount,umount}.{fuse,fuseblk}.etcfs; do
  ln -sf "$ETCFS_SUPPORT/helper.sh" "/sbin/$helper"
done

overlay "$ETCFS_CHECKOUT" $top/suite
cd $top/suite
cat "$ETCFS_SUPPORT/hooks.sh" >>common/rc
cp "$ETCFS_SUPPORT/power_cut.sh" common/dmflakey
mv src/min_dio_alignment src/min_dio_alignment.real
cp "$ETCFS_SUPPORT/helper.sh" src/min_dio_alignment
: >local.config

export FSTYP=fuse FUSE_SUBTYP=.etcfs TMPDIR=$top/tmp
export TEST_DEV=$ETCFS_ETCD/test TEST_DIR=$top/test SCRATCH_DEV=$ETCFS_ETCD/scratch SCRATCH_MNT=$top/scratch
# With _netdev, umount runs the helper, which waits until the daemon has exited.
export MOUNT_OPTIONS="-o _netdev" TEST_FS_MOUNT_OPTS="-o _netdev"
"$ETCFS_BIN/etcfsctl" mkfs --timeout 60 --fs test --device "${ETCFS_DEVICE_test:?}" >/dev/null
./check "$@" || true

# Errors from the last unmount belong to no test.
# shellcheck source=/dev/null
. "$ETCFS_SUPPORT/hooks.sh"
_check_dmesg
_check_test_fs
