#!/usr/bin/env bash
# Runs a program with what CPU all others leave, in a cgroup that is made for that; the caller removes it. A process that is only nice keeps its core for
# milliseconds when an etcd wakes up, and the kernel shares the CPU out by session first.
# usage: idle.sh CGROUP PROGRAM [ARGUMENT …]
{ mkdir -p "$1" && echo 1 >"$1/cpu.idle" && echo $$ >"$1/cgroup.procs" || echo 19 >/proc/self/autogroup; } 2>/dev/null
exec nice -n 19 "${@:2}"
