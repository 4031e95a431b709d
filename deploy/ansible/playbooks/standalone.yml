---
- name: Set up a standalone cluster
  hosts: mailraft_members
  become: true
  gather_facts: false
  any_errors_fatal: true
  strategy: ansible.builtin.linear # the order of tasks across hosts matters
  environment: "{{ mailraft_environment }}"
  vars:
    ansible_pipelining: true # keeps task arguments out of temporary files
    ansible_python_interpreter: /usr/bin/python3
  tasks:
    - name: Set up the cluster
      ansible.builtin.import_role:
        name: mailraft.deploy.mailraft
        tasks_from: standalone
