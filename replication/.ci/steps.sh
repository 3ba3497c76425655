# What the scripts of replication's CI share. They read this file in the folder replication/.

. ../.ci/steps.sh

# Installs Ansible and its linter into the target folder if they are missing.
need_ansible() {
    local tools="$CARGO_TARGET_DIR/ansible"
    PATH="$tools/bin:$PATH"
    if [ -x "$tools/bin/ansible-lint" ]; then return; fi
    python3 -c 'import ensurepip' 2>/dev/null || need ensurepip python3-venv
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check 'ansible-core==2.19.*' 'ansible-lint==26.*'
}
