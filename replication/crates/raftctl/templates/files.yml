# Installs the programs, secrets and units, but restarts nothing. deploy.yml and restore.yml begin with this.
- name: Check the working directory
  hosts: servers
  tasks:
    - name: Check the checkout
      ansible.builtin.import_tasks: tasks/checkout.yml

    - name: Require that the release exists, and compute the hash of {{ release }}
      ansible.builtin.stat: {path: "{{ release }}", follow: true, checksum_algorithm: sha256}
      delegate_to: localhost
      become: false
      run_once: true # noqa: run-once[task]
      register: release_file
      failed_when: not release_file.stat.exists

# A machine that fails here takes no part in later plays, and the run ends with an error.
- name: Install the files # noqa: run-once[play]
  hosts: servers
  # A machine that hangs must not keep a revocation from the others.
  strategy: free
  timeout: "{{ patience }}"
  tasks:
    - name: Install the files
      ansible.builtin.import_tasks: tasks/install.yml

- name: Notice a commit that was pushed meanwhile, since this run may have put older tokens back
  hosts: servers
  tasks:
    - name: Check the checkout
      ansible.builtin.import_tasks: tasks/checkout.yml
