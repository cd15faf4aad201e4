# Finds the mount of a storage, and runs etcfsctl on it. No argument passes through a shell.
package PVE::Storage::Custom::EtcFS::Control;

use strict;
use warnings;

use Exporter qw(import);
use IO::Select;
use JSON qw(decode_json);
use POSIX qw(WNOHANG);
use Time::HiRes qw(CLOCK_MONOTONIC clock_gettime);

our @EXPORT_OK = qw(etcfsctl mountpoint_of run_program);

# A program that waits for a hanging mount may outlive its SIGKILL, so nothing waits for these.
my @abandoned;

# Returns the EtcFS mount point that holds $path. It does not touch the mount, which may hang.
sub mountpoint_of {
    my ($path) = @_;
    open(my $table, '<', '/proc/self/mountinfo') or die "cannot read the mount table: $!\n";
    my @lines = <$table>;
    close($table) or die "cannot read the mount table: $!\n";

    my ($found, $found_type) = ('', '');
    for my $line (@lines) {
        my ($point, $type) = $line =~ m{^(?:\S+[ ]){4}(\S+)[ ].*?[ ]-[ ](\S+)}x or next;
        next if index("$path/", $point eq '/' ? '/' : "$point/") != 0 || length($point) < length($found);
        ($found, $found_type) = ($point, $type);
    }
    return $found if $found_type =~ m{^fuse(?:blk)?[.]etcfs$}x;
    die "'$path' is not on a mounted EtcFS filesystem\n";
}

sub start_program {
    my ($command, $output, $errors) = @_;
    my $pid = fork() // die "cannot start $command->[0]: $!\n";
    return $pid if $pid;
    eval {
        delete local @ENV{qw(BASH_ENV CDPATH ENV IFS TERM)};    # taint mode refuses to pass them on
        open(STDIN, '<', '/dev/null') or die "/dev/null: $!\n";
        POSIX::dup2(fileno($output), 1);    # Proxmox's tasks may have replaced STDOUT and STDERR
        POSIX::dup2(fileno($errors), 2);
        no warnings 'exec';    ## no critic (ProhibitNoWarnings)
        exec { $command->[0] } @$command or die "cannot run $command->[0]: $!\n";
    } or syswrite($errors, $@);
    return POSIX::_exit(127);
}

# Returns what arrives on each handle until its end.
sub read_to_end {
    my ($handles, $name, $seconds) = @_;
    my $deadline = $seconds && clock_gettime(CLOCK_MONOTONIC) + $seconds;
    my %text = map { $_ => '' } @$handles;
    my $open = IO::Select->new(@$handles);
    while ($open->count()) {
        my $rest = $deadline && $deadline - clock_gettime(CLOCK_MONOTONIC);
        die "$name got no reply within $seconds s; see 'etcfsctl status'\n" if $seconds && $rest <= 0;
        for my $handle ($open->can_read($rest)) {
            $open->remove($handle) if !sysread($handle, $text{$handle}, 65_536, length($text{$handle}));
        }
    }
    return @text{@$handles};
}

# Returns the output, or dies with the program's message. Without $seconds it waits for ever.
sub run_program {
    my ($command, $seconds) = @_;
    @abandoned = grep { waitpid($_, WNOHANG) == 0 } @abandoned;
    pipe(my $output, my $output_end) or die "cannot make a pipe: $!\n";
    pipe(my $errors, my $errors_end) or die "cannot make a pipe: $!\n";
    my $pid = start_program($command, $output_end, $errors_end);
    undef $_ for $output_end, $errors_end;

    # Proxmox ends a task from a signal handler, which dies here too.
    my ($text, $message) = eval { read_to_end([$output, $errors], $command->[0], $seconds) };
    if (!defined($text)) {
        chomp(my $cause = $@);
        kill('KILL', $pid);
        push(@abandoned, $pid);
        die "$cause\n";
    }
    waitpid($pid, 0);
    chomp($message);
    die(($message || "$command->[0] has ended with the status $?") . "\n") if $? != 0;    ## no critic (RequireCarping)
    return $text;
}

# Takes the command with its options, and then its operands. Returns the decoded reply, which is tainted.
sub etcfsctl {
    my ($command, $operands, $seconds) = @_;
    return decode_json(run_program(['etcfsctl', @$command, '--json', '--', @$operands], $seconds));
}

1;
