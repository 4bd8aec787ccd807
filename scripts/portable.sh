# shellcheck shell=bash
# Replaces the Linux programs that macOS lacks. The scripts behind `make run` source this file, and must work with the
# bash 3.2 of macOS.

type -P nproc >/dev/null || nproc() { getconf _NPROCESSORS_ONLN; }

# flock [-n] DESCRIPTOR
type -P flock >/dev/null || flock() {
    perl -MFcntl=:flock -e 'open(my $file, ">&=", pop) or die $!;
        exit !flock($file, @ARGV ? LOCK_EX | LOCK_NB : LOCK_EX)' -- "$@"
}

# Runs the following arguments in a new session. This is an array, because `exec` cannot run a function.
# shellcheck disable=SC2034
if type -P setsid >/dev/null; then setsid=(setsid); else setsid=(perl -MPOSIX -e 'setsid; exec @ARGV or die $!' --); fi
