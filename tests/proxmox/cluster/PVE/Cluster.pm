# Stands in for Proxmox's cluster filesystem. Its files are in the directory $ENV{PVE_CONFIG}, and the locks in its parent.
package PVE::Cluster;

use strict;
use warnings;

use Exporter qw(import);
use Fcntl qw(LOCK_EX);

our @EXPORT_OK = qw(cfs_lock_file cfs_read_file cfs_register_file cfs_write_file);

my %parsers;

sub cfs_register_file {
    my ($name, $parser) = @_;
    $parsers{$name} = $parser;
    return;
}

sub cfs_read_file {
    my ($name) = @_;
    open(my $file, '<', "$ENV{PVE_CONFIG}/$name") or die "$name: $!\n";
    my $text = do { local $/ = undef; <$file> };
    close($file) or die "$name: $!\n";
    return $parsers{$name}->("/etc/pve/$name", $text);
}

sub cfs_write_file { die "the tests change no configuration\n"; }
sub cfs_lock_file { die "the tests change no configuration\n"; }
sub get_vmlist { return { ids => {} }; }

# As in Proxmox, the work has 60 s, and its error is left in $@.
sub cfs_lock_storage {
    my ($storeid, undef, $work, @arguments) = @_;
    open(my $lock, '>', "$ENV{PVE_CONFIG}/../$storeid.lock") or die "$storeid.lock: $!\n";    ## no critic (BriefOpen)
    flock($lock, LOCK_EX) or die "$storeid.lock: $!\n";
    local $SIG{ALRM} = sub { die "'storage-$storeid'-locked command timed out - aborting\n" };
    alarm(60);
    my $result = eval { $work->(@arguments) };
    alarm(0);
    return $result;
}

1;
