# What `.ci/run` and `.ci/nightly` share. They read this file in the root of the repository.

# All steps use one target folder and the profile of the tests, so that libzmq is compiled once.
export CARGO_INCREMENTAL=0 CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"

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

# Installs Ansible and its linter into the target folder if they are missing.
need_ansible() {
    local tools="$CARGO_TARGET_DIR/ansible"
    PATH="$tools/bin:$PATH"
    if [ -x "$tools/bin/ansible-lint" ]; then return; fi
    python3 -c 'import ensurepip' 2>/dev/null || need ensurepip python3-venv
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check 'ansible-core==2.19.*' 'ansible-lint==26.*'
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
