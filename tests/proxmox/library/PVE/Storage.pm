# Stands in for Proxmox's storage library in CI. `./dev suite proxmox` runs the same tests with the real one, which keeps
# this one honest. The storage is always "san".
package PVE::Storage;

use strict;
use warnings;

use PVE::Storage::Custom::EtcFSPlugin;

my $plugin = 'PVE::Storage::Custom::EtcFSPlugin';

sub APIVER { return 15; }

sub config {
    open(my $file, '<', "$ENV{PVE_CONFIG}/storage.cfg") or die "storage.cfg: $!\n";
    my %options = map { m{^\s+(\S+)[ ](.*)}x } <$file>;
    close($file) or die "storage.cfg: $!\n";
    return $plugin->check_config('san', \%options, 1);
}

sub name { my ($volid) = @_; return $volid =~ s{^san:}{}rx; }

sub active {
    my ($cfg) = @_;
    $plugin->check_connection('san', $cfg) or die "storage 'san' is not online\n";
    $plugin->activate_storage('san', $cfg, {});
    return $cfg;
}

sub storage_info {
    my ($cfg) = @_;
    my $active = eval { active($cfg) } or print {*STDERR} $@;
    return { san => { active => $active ? 1 : 0, shared => $cfg->{shared} } };
}

sub vdisk_list { my ($cfg, undef, @rest) = @_; return { san => $plugin->list_images('san', active($cfg), @rest) }; }
sub vdisk_alloc { my ($cfg, undef, @rest) = @_; return 'san:' . $plugin->alloc_image('san', active($cfg), @rest); }
sub vdisk_free { my ($cfg, $volid) = @_; return $plugin->free_image('san', active($cfg), name($volid)); }
sub vdisk_create_base { my ($cfg, $volid) = @_; return 'san:' . $plugin->create_base('san', active($cfg), name($volid)); }
sub vdisk_clone { my ($cfg, @rest) = @_; return 'san:' . on_volume('clone_image', active($cfg), @rest); }
sub path { my ($cfg, $volid, $snap) = @_; return $plugin->filesystem_path($cfg, name($volid), $snap); }

sub on_volume { my ($method, $cfg, $volid, @rest) = @_; return $plugin->$method($cfg, 'san', name($volid), @rest); }
sub rename_volume { my ($cfg, @rest) = @_; return on_volume('rename_volume', active($cfg), @rest); }
sub volume_size_info { my @all = @_; return on_volume('volume_size_info', @all); }
sub volume_resize { my @all = @_; return on_volume('volume_resize', @all); }
sub volume_snapshot { my @all = @_; return on_volume('volume_snapshot', @all); }
sub volume_snapshot_delete { my @all = @_; return on_volume('volume_snapshot_delete', @all); }

sub volume_snapshot_rollback {
    my @all = @_;
    on_volume('volume_rollback_is_possible', @all);
    return on_volume('volume_snapshot_rollback', @all);
}

sub volume_has_feature {
    my ($cfg, $feature, $volid, @rest) = @_;
    return $plugin->volume_has_feature($cfg, $feature, 'san', name($volid), @rest);
}

1;
