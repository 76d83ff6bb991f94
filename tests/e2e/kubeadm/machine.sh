#!/bin/bash
# One "machine" 10.0.0.NUMBER: its own root, processes, network and cgroups, on a switch without a route out.
#
#   machine.sh switch
#   machine.sh run DIR NUMBER SWITCH_PID ROOTFS LOGS     (in a new network namespace)
#   machine.sh exec DIR COMMAND...
#
# `switch` and `run` print "up", and last until their standard input is closed. So they exit with their caller, even a
# killed one, and the kernel takes their processes, mounts and links with them.
set -euo pipefail
dir=${2:-}

join_cgroups() {
    local pid=$BASHPID group
    while read -r group; do echo "$pid" >"$group/$1/cgroup.procs"; done <"$dir/cgroups"
}

has_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

make_cgroups() {
    local name=raftkv-kubeadm-$$ controllers path group
    while IFS=: read -r _ controllers path; do
        controllers=${controllers#name=}
        group=/sys/fs/cgroup/${controllers:-unified}${path%/}/$name
        # In v2 a group that has processes, such as ours, cannot pass controllers on.
        if has_cgroup_v2; then group=/sys/fs/cgroup/$name; fi
        [ -d "${group%/*}" ] || continue
        mkdir "$group" "$group/init"
        echo "$group" >>"$dir/cgroups"
        if [ "$controllers" = cpuset ]; then
            for file in cpuset.{cpus,mems}; do tee "$group"/{,init/}"$file" <"$group/../$file" >/dev/null; done
        fi
    done </proc/self/cgroup
}

clean_up() {
    local group
    while read -r group; do
        # A group is busy until the kernel has reaped its last process.
        for _ in {1..300}; do find "$group" -depth -type d -delete 2>/dev/null && break || sleep 0.2; done
    done <"$dir/cgroups"
    rm -rf --one-file-system "$dir"
}

mount_cgroups() {
    local controllers
    if has_cgroup_v2; then
        mount -t cgroup2 cgroup2 sys/fs/cgroup
        sed 's/[^ ]*/+&/g' sys/fs/cgroup/cgroup.controllers >sys/fs/cgroup/cgroup.subtree_control
        return
    fi
    mount -t tmpfs tmpfs sys/fs/cgroup
    while IFS=: read -r _ controllers _; do
        [ "$controllers" ] || continue
        mkdir "sys/fs/cgroup/${controllers#name=}"
        mount -t cgroup -o "${controllers/name=/none,name=}" cgroup "sys/fs/cgroup/${controllers#name=}"
    done </proc/self/cgroup
}

mount_proc() {
    local setting file
    # Only the network's settings, which are the machine's own, are writable.
    mount -t proc proc proc
    mount --bind proc/sys proc/sys
    mount --bind proc/sys/net proc/sys/net
    mount -o remount,bind,ro proc/sys
    # The kubelet insists on these values. It sees plain files, and the kernel's settings stay as they are.
    for setting in kernel/panic=10 kernel/panic_on_oops=1 vm/overcommit_memory=1; do
        file=$(mktemp -p run)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "proc/sys/${setting%=*}"
    done
}

mount_dev() {
    local device
    mount -t tmpfs -o mode=755 tmpfs dev
    for device in dev/{null,zero,full,random,urandom,tty}; do touch "$device"; mount --bind "/$device" "$device"; done
    mkdir dev/pts dev/shm
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx /proc/self/fd dev/
    ln -s null dev/kmsg
}

case $1 in
switch)
    exec unshare --net sh -c 'ip link add br0 up type bridge && echo up && exec cat'
    ;;
run)
    number=$3 switch=$4 rootfs=$5 logs=$6
    mkdir "$dir"
    touch "$dir/cgroups"
    trap clean_up EXIT
    make_cgroups
    cp -aH "$rootfs" "$dir/root"
    ip link add eth0 type veth peer name "port$number" netns "$switch"
    nsenter --target "$switch" --net ip link set "port$number" master br0 up
    ip link set lo up
    ip link set eth0 up
    ip address add "10.0.0.$number/24" dev eth0
    ip route add default via 10.0.0.254  # nobody has this address, but Kubernetes wants a default route
    (join_cgroups .; exec unshare --mount --uts --ipc --cgroup "$0" start "$dir" "$number" "$logs")
    ;;
start)
    join_cgroups init
    exec unshare --pid --fork "$0" boot "${@:2}"
    ;;
boot)
    number=$3 logs=$4
    read -r pid _ </proc/self/stat  # still the outer /proc, so this is the pid that nsenter needs
    echo "$pid" >"$dir/pid"
    mount --bind "$dir/root" "$dir/root"
    cd "$dir/root"
    hostname "node$number"
    printf '127.0.0.1 localhost\n10.0.0.%s node%s\n' "$number" "$number" >etc/hosts
    echo 'nameserver 127.0.0.1' >etc/resolv.conf
    printf '%032d\n' "$number" >etc/machine-id
    mount --bind "$logs" var/log
    mount -t tmpfs tmpfs run
    mount -t sysfs -o ro sysfs sys
    mount_cgroups
    mount_proc
    mount_dev
    mkdir old
    pivot_root . old
    cd /
    hash -r
    umount --lazy /old
    mount --make-rshared /
    echo 1 >/proc/sys/net/ipv4/ip_forward
    echo up
    exec tini -- cat
    ;;
exec)
    join_cgroups init
    exec nsenter --target "$(<"$dir/pid")" --all env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin "${@:3}"
    ;;
esac
