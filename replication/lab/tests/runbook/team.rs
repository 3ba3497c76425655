//! Two operators with a git remote, and the mistakes that they can make.

use crate::queue::{CORRECTED, SCRIPT, SHOP, enqueue, query_as, stage_release, with_queue};
use crate::sickness::await_revocation;

/// Sets up a remote, and keeps the files of the test itself out of the repository.
const REPOSITORY: &str = r#"
    git init --quiet --bare --initial-branch main remote.git
    git init --quiet --initial-branch main
    git remote add origin "$PWD/remote.git"
    git config push.default current
    printf '%s\n' '/machine-*' /remote.git /colleague /ansible /temporary /tools '/key*' /password >.git/info/exclude
    openssl rand -hex 16 >password"#;

const IDENTITY: &str = "export ANSIBLE_VAULT_PASSWORD_FILE=$MACHINES/password
    export GIT_{AUTHOR,COMMITTER}_NAME=Ada GIT_{AUTHOR,COMMITTER}_EMAIL=ada@example.com";

#[test]
fn a_stale_checkout_cannot_bring_a_revoked_token_back() {
    with_queue(|site| {
        enqueue("kept");
        site.run(REPOSITORY);
        site.assert_harmless("deploy.yml", "Set 'team: true'");
        site.run("set_variable team true");
        site.follow_with("Work in a team", IDENTITY);
        site.run(&format!(
            "{IDENTITY}
            git clone --quiet remote.git colleague
            cp -r raftctl releases colleague
            cd colleague
            ansible-vault decrypt clients/tokens
            sed -i /{SCRIPT}/d clients/tokens
            ansible-vault encrypt clients/tokens
            if ansible-playbook deploy.yml; then exit 1; fi
            git commit --quiet --all --message 'Revoke a token'
            git push --quiet
            ansible-playbook deploy.yml"
        ));
        await_revocation(site, &[1, 2, 3]);

        let from_export = format!(
            "{IDENTITY}
            git archive --prefix export/ HEAD | tar -x
            cp -r raftctl releases export
            cd export
            GIT_CEILING_DIRECTORIES=$MACHINES ansible-playbook deploy.yml"
        );
        site.assert_harmless_script(&from_export, "not in an export");
        for playbook in ["deploy.yml", "restore.yml", "rejoin.yml -e server=10.0.0.1"] {
            site.assert_harmless(playbook, "Pull, commit and push first");
        }

        site.run(&format!(
            "{IDENTITY}
            git pull --quiet origin main
            ansible-playbook restore.yml -e confirmed=true"
        ));
        await_revocation(site, &[1, 2, 3]);
        assert!(query_as(site, 1, SHOP).contains("kept"));
    });
}

#[test]
fn a_wrong_file_or_a_dry_run_changes_nothing() {
    with_queue(|site| {
        let before = site.fingerprint();
        site.run(
            "cp clients/tokens tokens.saved; echo 'a-token-with-a-typo # comment' >>clients/tokens",
        );
        site.follow_to_failure("Certificates and tokens", "line 3");
        site.run("rm clients/tokens; touch clients/other");
        site.follow_to_failure("Certificates and tokens", "clients/tokens");
        site.run("rm clients/other; head -n 1 tokens.saved >clients/tokens");

        site.run("echo no program >releases/$name-2");
        site.select_release(2);
        site.follow_to_failure("Roll out", "Let the release check them");
        stage_release(site, CORRECTED);
        let output = site.play("deploy.yml --check --diff");
        assert!(output.contains("changed: [10.0.0.1]") && !output.contains(SHOP), "{output}");
        assert_eq!(site.fingerprint(), before);
    });
}
