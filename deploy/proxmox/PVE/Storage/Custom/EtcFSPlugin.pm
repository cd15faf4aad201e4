# The Proxmox VE storage type "etcfs" (docs/proxmox.md). The disk 100/vm-100-disk-0.raw is the file disk.raw in the
# volume PATH/disks/vm-100-disk-0.raw. All other content is plain files, which the base class manages.
#
# Proxmox can end any method between two steps. Each disk is then whole, under its old or its new name.
package PVE::Storage::Custom::EtcFSPlugin;

use strict;
use warnings;

use Fcntl qw(O_CREAT O_RDONLY O_WRONLY);
use File::Path qw(make_path);
use IO::Handle;
use List::Util qw(any first min);
use POSIX qw(ceil);
use Time::Local qw(timegm);

use PVE::Storage::Custom::EtcFS::Control qw(etcfsctl mountpoint_of run_program);

use parent 'PVE::Storage::DirPlugin';

my $NEWEST_TESTED_API = 15;
my $PROBE_SECONDS = 1.7;    # Proxmox expects a storage's status within 2 s
my $LISTING_SECONDS = 20;
my $TEMPLATE_SNAPSHOT = '__base__';
my $DISK_NAME = qr{((?:vm|base)-(\d+)-[\w.-]+[.](raw|qcow2))}ax;    # captures the name, its owner and its format

# Proxmox refuses a higher number than its own, and warns of a lower one.
sub api { return min(PVE::Storage::APIVER(), $NEWEST_TESTED_API); }
sub type { return 'etcfs'; }
sub properties { return {}; }

sub plugindata {
    return {
        content => [
            +{ map { $_ => 1 } qw(images rootdir iso vztmpl backup snippets none) },
            { images => 1, rootdir => 1 },
        ],
        format => [{ raw => 1 }, 'raw'],
        'sensitive-properties' => {},
    };
}

sub options {
    return {
        path => { fixed => 1 },
        map { $_ => { optional => 1 } } qw(bwlimit content disable format max-protected-backups nodes prune-backups shared),
    };
}

sub check_config {
    my ($class, $storeid, $config, $create, @rest) = @_;
    my $checked = $class->SUPER::check_config($storeid, $config, $create, @rest);
    $checked->{shared} = 1 if $create || exists($checked->{shared});
    return $checked;
}

# --- Names and paths

sub disks_directory {
    my ($scfg) = @_;
    my ($path) = $scfg->{path} =~ m{^(/[\w/.@-]+)\z}ax or die "'$scfg->{path}' is not a usable path\n";
    return "$path/disks";
}

# Returns the disk's name, owner and format. All disks share a directory, so the name must have the right owner.
sub parse_disk {
    my ($volname) = @_;
    my ($owner, $name, $vmid, $format) = $volname =~ m{^(\d+)/$DISK_NAME\z}ax;
    return ($name, $vmid, $format) if defined($name) && $owner eq $vmid;
    die "'$volname' is not the name of a disk, such as 100/vm-100-disk-0.raw\n";
}

sub volume_path {
    my ($scfg, $volname) = @_;
    return disks_directory($scfg) . '/' . (parse_disk($volname))[0];
}

sub snapshot_name {
    my ($snap) = @_;
    my ($name) = $snap =~ m{^(\w[\w.-]*)\z}ax or die "'$snap' is not the name of a snapshot\n";
    return $name;
}

sub snapshot_path {
    my ($scfg, $volname, $snap) = @_;
    return volume_path($scfg, $volname) . '/.snapshots/' . snapshot_name($snap);
}

sub is_disk {
    my ($class, $volname) = @_;
    return ($class->parse_volname($volname))[0] eq 'images';
}

sub filesystem_path {
    my ($class, $scfg, $volname, $snap) = @_;
    return $class->SUPER::filesystem_path($scfg, $volname, $snap) if !$class->is_disk($volname);
    my (undef, $vmid, $format) = parse_disk($volname);
    my $path = (defined($snap) ? snapshot_path($scfg, $volname, $snap) : volume_path($scfg, $volname)) . "/disk.$format";
    return wantarray ? ($path, $vmid, 'images') : $path;
}

# An error must not pass for a missing disk or snapshot.
sub path_exists {
    my ($path) = @_;
    return 1 if -e $path;
    return 0 if $!{ENOENT};
    die "cannot look up '$path': $!\n";
}

# --- The storage

# The mount answers statfs(2) even without etcd, so this asks for one volume. That it is absent is an answer from etcd too.
sub check_connection {
    my ($class, $storeid, $scfg) = @_;
    return 1 if eval { etcfsctl([qw(volume list)], [mountpoint_of(disks_directory($scfg)), 'probe'], $PROBE_SECONDS) };
    chomp(my $cause = $@);
    return 1 if $cause =~ m{[ ]has[ ]no[ ]volume[ ]'probe'\z}x;
    die "$cause\n";
}

sub activate_storage {
    my ($class, $storeid, $scfg, $cache) = @_;
    mountpoint_of(disks_directory($scfg));    # or else the directories would be made on the host's own disk
    make_path(disks_directory($scfg));
    return $class->SUPER::activate_storage($storeid, $scfg, $cache);
}

# --- Listing. It reads etcd, and takes no lock from a guest.

sub describe_disk {
    my ($storeid, $volume) = @_;
    my ($name, $vmid, $format) = $volume->{name} =~ m{^$DISK_NAME\z}x or return;
    my $image = first { $_->{name} eq "disk.$format" } @{ $volume->{files} };
    my ($size, $used) = map { m{^(\d+)\z}ax } $image ? $image->{size_bytes} : 0, $volume->{used_bytes};
    my ($year, $month, @rest) = $volume->{created} =~ m{(\d+)}agx;
    return {
        volid => "$storeid:$vmid/$name",
        vmid => $vmid,
        format => $format,
        size => $size + 0,
        used => $used + 0,
        ctime => timegm(reverse(@rest), $month - 1, $year),
    };
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist, $cache) = @_;
    my $directory = disks_directory($scfg);
    my $volumes = etcfsctl([qw(volume list --files)], [$directory], $LISTING_SECONDS)->{volumes};
    my $inode = (stat($directory))[1] // die "cannot look up '$directory': $!\n";
    my @disks = map { describe_disk($storeid, $_) } grep { $_->{parent_inode} == $inode && !$_->{removing} } @$volumes;
    my %wanted = map { $_ => 1 } @{ $vollist // [] };
    return [grep { $vollist ? $wanted{ $_->{volid} } : !defined($vmid) || $_->{vmid} eq $vmid } @disks];
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;
    return $class->SUPER::volume_size_info($scfg, $storeid, $volname, $timeout)
        if !$class->is_disk($volname) || (parse_disk($volname))[2] ne 'raw';
    my $operands = [disks_directory($scfg), (parse_disk($volname))[0]];
    my $disk = describe_disk($storeid, etcfsctl([qw(volume list --files)], $operands, $LISTING_SECONDS)->{volumes}->[0]);
    return wantarray ? (@{$disk}{qw(size format used parent ctime)}) : $disk->{size};
}

# --- Disks

# Makes an image durable. With $bytes, it first creates the image or enlarges it.
sub sync_image {
    my ($path, $bytes) = @_;
    sysopen(my $image, $path, $bytes ? O_WRONLY | O_CREAT : O_RDONLY, oct('640')) or die "cannot open '$path': $!\n";
    if ($bytes) {
        die "'$path' is larger than $bytes bytes, and a disk cannot shrink\n" if -s $image > $bytes;
        truncate($image, $bytes) or die "cannot resize '$path': $!\n";
    }
    $image->sync() or die "cannot sync '$path': $!\n";
    close($image) or die "cannot close '$path': $!\n";
    return;
}

sub bytes_of {
    my ($size, $unit) = @_;
    my ($number) = $size =~ m{^(\d+(?:[.]\d+)?)\z}ax;
    return ceil($number * $unit) if ($number // 0) > 0;
    die "'$size' is not a size\n";
}

sub remove_volume {
    my ($volume) = @_;
    etcfsctl([qw(volume remove --force --yes --if-unused)], [$volume]) if path_exists($volume);
    return;
}

# While volume_import() runs, the keys are the disks that it has allocated.
our $imported;    ## no critic (ProhibitPackageVars)

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $fmt, $name, $kib) = @_;
    # On a storage with a path, Proxmox asks for a cloud-init drive in qcow2 whatever formats the storage offers.
    die "EtcFS stores disks in the format raw, not $fmt; a container's disk needs a size\n"
        if $fmt ne 'raw' && ($name // '') ne "vm-$vmid-cloudinit.qcow2";
    my $volname = "$vmid/" . ($name || $class->find_free_diskname($storeid, $scfg, $vmid, $fmt, 1));
    my ($disk, undef, $format) = parse_disk($volname);
    die "the name '$name' must end with '.$fmt'\n" if $format ne $fmt;
    my ($volume, $bytes) = (volume_path($scfg, $volname), bytes_of($kib, 1024));
    die "the disk '$volname' exists\n" if path_exists($volume);

    # The volume gets its name last. It has no size limit, which would give the guest EDQUOT.
    my $staged = disks_directory($scfg) . "/.new-$disk";
    remove_volume($staged);    # of an interrupted run
    etcfsctl([qw(volume create --overwrite in-place)], [$staged]);
    my $made = eval {
        run_program([qw(qemu-img create -f qcow2), "$staged/disk.qcow2", $bytes]) if $format eq 'qcow2';
        sync_image("$staged/disk.$format", $format eq 'raw' ? $bytes : undef);
        etcfsctl([qw(volume rename)], [$staged, $volume]);
    };
    if (!$made) {
        chomp(my $cause = $@);
        remove_volume($staged);
        die "$cause\n";
    }
    $imported->{$volname} = 1 if $imported;
    return $volname;
}

sub free_image {
    my ($class, $storeid, $scfg, $volname, @rest) = @_;
    return $class->SUPER::free_image($storeid, $scfg, $volname, @rest) if !$class->is_disk($volname);
    # After a failed allocation, the base class's import frees the requested name, which may be an older disk's.
    remove_volume(volume_path($scfg, $volname)) if !$imported || $imported->{$volname};
    return;
}

sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $bytes, $running, $snap) = @_;
    die "a snapshot cannot be resized\n" if defined($snap);
    die "only a raw disk can be resized\n" if (parse_disk($volname))[2] ne 'raw';
    return 1 if $running;    # QEMU enlarges the file
    my $path = $class->filesystem_path($scfg, $volname);
    die "the disk '$volname' does not exist\n" if !path_exists($path);
    sync_image($path, bytes_of($bytes, 1));
    return;
}

sub volume_import {
    my ($class, $scfg, @rest) = @_;
    local $imported = {};
    my $volid = $class->SUPER::volume_import($scfg, @rest);    # it copies without a sync
    sync_image(scalar($class->filesystem_path($scfg, $volid =~ s{^[^:]+:}{}rx)));
    return $volid;
}

# An interrupted run may have made the change already.
sub rename_disk {
    my ($scfg, $old, $new) = @_;
    die "'$new' must have the format of '$old'\n" if (parse_disk($old))[2] ne (parse_disk($new))[2];
    my ($from, $to) = map { volume_path($scfg, $_) } $old, $new;
    etcfsctl([qw(volume rename)], [$from, $to]) if path_exists($from) || !path_exists($to);
    return;
}

sub rename_volume {
    my ($class, $scfg, $storeid, $volname, $vmid, $name) = @_;
    $name ||= $class->find_free_diskname($storeid, $scfg, $vmid, (parse_disk($volname))[2], 1);
    rename_disk($scfg, $volname, "$vmid/$name");
    return "$storeid:$vmid/$name";
}

# --- Snapshots

sub volume_snapshot {
    my ($class, $scfg, $storeid, $volname, $snap) = @_;
    etcfsctl([qw(snapshot create)], [volume_path($scfg, $volname), snapshot_name($snap)]);
    return;
}

sub volume_snapshot_delete {
    my ($class, $scfg, $storeid, $volname, $snap) = @_;
    my $snapshot = snapshot_path($scfg, $volname, $snap);
    etcfsctl([qw(snapshot remove)], [$snapshot]) if path_exists($snapshot);
    return;
}

# Proxmox asks this for all disks of a guest before it changes the first one.
sub volume_rollback_is_possible {
    my ($class, $scfg, $storeid, $volname, $snap) = @_;
    etcfsctl([qw(volume rollback --discard --dry-run)], [volume_path($scfg, $volname), snapshot_name($snap)]);
    return 1;
}

sub volume_snapshot_rollback {
    my ($class, $scfg, $storeid, $volname, $snap) = @_;
    etcfsctl([qw(volume rollback --discard --yes --if-unused)], [volume_path($scfg, $volname), snapshot_name($snap)]);
    return;
}

sub volume_snapshot_needs_fsfreeze { return 1; }    # a container's ext4 has its own cache
sub volume_qemu_snapshot_method { return 'storage'; }

# --- Templates and linked clones. A clone keeps the blocks that it borrows, so its name does not mention its template.

sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;
    my $base = $volname =~ s{/vm-}{/base-}rx;
    die "'$volname' is a template already\n" if $base eq $volname;
    if (path_exists(volume_path($scfg, $volname))) {
        $class->volume_snapshot_delete($scfg, $storeid, $volname, $TEMPLATE_SNAPSHOT);    # of an interrupted run
        $class->volume_snapshot($scfg, $storeid, $volname, $TEMPLATE_SNAPSHOT);
    }
    rename_disk($scfg, $volname, $base);
    etcfsctl([qw(volume set --read-only)], [volume_path($scfg, $base)]);
    return $base;
}

sub clone_image {
    my ($class, $scfg, $storeid, $volname, $vmid, $snap) = @_;
    my ($name, undef, $format) = parse_disk($volname);
    # An imported template has no snapshot, and is cloned like a live disk.
    $snap ||= $TEMPLATE_SNAPSHOT if $name =~ m{^base-}x && path_exists(snapshot_path($scfg, $volname, $TEMPLATE_SNAPSHOT));
    my $clone = "$vmid/" . $class->find_free_diskname($storeid, $scfg, $vmid, $format, 1);
    my $origin = $snap ? snapshot_path($scfg, $volname, $snap) : volume_path($scfg, $volname);
    etcfsctl([qw(volume clone --keep-settings)], [$origin, volume_path($scfg, $clone)]);
    return $clone;
}

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snap, $running, $opts) = @_;
    return $class->SUPER::volume_has_feature($scfg, $feature, $storeid, $volname, $snap, $running, $opts)
        if !$class->is_disk($volname);
    my $is_template = ($class->parse_volname($volname))[5];
    my $formats = $opts->{valid_target_formats} // ['raw'];
    my %offered = (
        snapshot => !$is_template,
        copy => 1,
        sparseinit => !$snap,
        template => !$snap && !$is_template,
        rename => !$snap && !$is_template,
        # Proxmox clones one disk after the other, and those of a running guest would not match.
        clone => ($snap || $is_template || !$running) && (any { $_ eq 'raw' } @$formats),
    );
    return $offered{$feature} ? 1 : 0;
}

1;
