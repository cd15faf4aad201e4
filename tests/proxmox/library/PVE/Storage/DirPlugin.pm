# The few methods of the base class that the plugin needs for disks. See ../Storage.pm.
package PVE::Storage::DirPlugin;

use strict;
use warnings;

use List::Util qw(first);

sub check_config { my (undef, undef, $config) = @_; return $config; }
sub activate_storage { return; }

sub parse_volname {
    my (undef, $volname) = @_;
    my ($vmid, $name, $format) = $volname =~ m{^(\d+)/([^/\s]+[.](raw|qcow2))$}x or die "unable to parse '$volname'\n";
    return ('images', $name, $vmid, undef, undef, scalar($name =~ m{^base-}x), $format);
}

sub find_free_diskname {
    my ($class, $storeid, $scfg, $vmid, $format) = @_;
    my %taken = map { $_->{volid} =~ m{-disk-(\d+)[.]$format}x ? ($1 => 1) : () } @{ $class->list_images($storeid, $scfg, $vmid) };
    return "vm-$vmid-disk-" . (first { !$taken{$_} } 0 .. 1023) . ".$format";
}

1;
