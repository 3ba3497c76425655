# What the scripts of the CI share.

repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

# All steps use one target folder and the profile of the tests, so that libzmq is compiled once.
export CARGO_INCREMENTAL=0 CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$repository/target}"

# Installs a Debian package if its command or file is missing.
need() {
    if command -v "$1" >/dev/null || [ -e "$1" ]; then return; fi
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
        echo "$1 is missing. Install it: on Debian it is in the package $2." >&2
        exit 1
    fi
    apt-get update -qq </dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$2" </dev/null >/dev/null
}

# Installs mdBook into the target folder if it is missing.
need_mdbook() {
    local tools="$CARGO_TARGET_DIR/mdbook"
    PATH="$PATH:$tools/bin"
    if command -v mdbook >/dev/null; then return; fi
    if command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$tools" --channel conda-forge mdbook=0.5
    else
        cargo install --locked --debug --root "$tools" mdbook@^0.5
    fi
}

# Prints for how long the script has been running, as minutes and seconds.
elapsed() {
    printf '%d:%02d' $((SECONDS / 60)) $((SECONDS % 60))
}

# Announces a command, and runs it without standard input.
step() {
    printf '\n== [%s] %s\n' "$(elapsed)" "$*"
    "$@" </dev/null
}

# Runs the parts of a nightly script that the arguments name, or else all in PARTS. A part that fails does not stop the
# others. Each part is a function, and can use `first_seed`.
run_parts() {
    local part status failed=()
    for part in "$@"; do
        if [[ " ${PARTS[*]} " != *" $part "* ]]; then
            echo "There is no part $part. The parts are: ${PARTS[*]}" >&2
            exit 2
        fi
    done

    # Only the parts that ask for it begin at this seed. The other tests keep their usual ones, so the variable must not reach them.
    first_seed=${SIMULATION_SEED:-$((RANDOM * 32768 + RANDOM))}
    unset SIMULATION_SEED

    for part in "${@:-${PARTS[@]}}"; do
        # Bash ignores `set -e` within a condition, so the part cannot be the subject of an `if`.
        set +e
        (set -e; "$part")
        status=$?
        set -e
        if [ $status != 0 ]; then failed+=("$part"); fi
    done

    if [ ${#failed[@]} != 0 ]; then
        printf '\nThese parts failed: %s. The first seed was %s.\n' "${failed[*]}" "$first_seed" >&2
        exit 1
    fi
    printf '\nAll parts passed in %s. The first seed was %s.\n' "$(elapsed)" "$first_seed"
}
