# What the scripts of replication's CI share. They read this file in the folder replication/.

. ../.ci/steps.sh

# Installs Node.js into the target folder if it is missing or too old, as that of Debian is.
need_node() {
    local tools="$CARGO_TARGET_DIR/node"
    PATH="$tools/bin:$PATH"
    if node --eval 'process.exitCode = Number(parseInt(process.versions.node) < 26)' 2>/dev/null; then return; fi
    if ! command -v micromamba >/dev/null; then
        echo "Node.js 26 is missing. Install it, or install micromamba so that this script can." >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$tools" --channel conda-forge nodejs=26
    # Bash would otherwise remember where it found the old one.
    hash -r
}

# Installs Ansible and its linter into the target folder if they are missing.
need_ansible() {
    local tools="$CARGO_TARGET_DIR/ansible"
    PATH="$tools/bin:$PATH"
    if [ -x "$tools/bin/ansible-lint" ]; then return; fi
    python3 -c 'import ensurepip' 2>/dev/null || need ensurepip python3-venv
    python3 -m venv "$tools"
    # 2.19 is the oldest version that the playbooks promise to support, and the last one for Debian 12's Python 3.11.
    "$tools/bin/pip" install --quiet --disable-pip-version-check 'ansible-core==2.19.*' 'ansible-lint==27.*'
}
