# Builds and runs programs for aarch64. Scripts read this file after `.ci/steps.sh`.

# Builds the targets that the arguments select, and sets ARM_PROGRAMS to their directory.
build_for_arm() {
    need aarch64-linux-gnu-g++ g++-aarch64-linux-gnu
    need ip iproute2
    need qemu-aarch64 qemu-user
    step rustup target add aarch64-unknown-linux-gnu
    local cross=$CARGO_TARGET_DIR/platforms/cross
    CARGO_PROFILE_DEV_DEBUG=false CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
        step cargo build --target-dir "$cross" --target aarch64-unknown-linux-gnu "$@"
    export ARM_PROGRAMS=$cross/aarch64-unknown-linux-gnu/debug
}

# Runs a command in namespaces of its own, where the kernel starts each program for aarch64 under QEMU.
with_qemu() {
    # shellcheck disable=SC2016 # The inner shell expands these.
    QEMU_LD_PREFIX=/usr/aarch64-linux-gnu unshare --map-root-user --mount --net sh -ec '
        ip link set lo up
        mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
        # The bytes 18 and 19 of an ELF file name its CPU.
        printf %s ":aarch64:M:18:\\xb7\\x00::$(command -v qemu-aarch64):" >/proc/sys/fs/binfmt_misc/register
        exec "$@"' sh "$@"
}
