---
- name: Require all three hosts
  ansible.builtin.assert:
    that:
      - groups.mailraft_servers | default([]) | length == 2
      - groups.mailraft_witness | default([]) | length == 1
      - ansible_play_batch | length == 3
      - ansible_forks > 1
      - mailraft_test_user | length > 0
      - >-
        [mailraft_databases, mailraft_unreplicated_tables, mailraft_confirm, mailraft_extra_packages, mailraft_extra_paths,
        mailraft_ignored_services, mailraft_ignored_databases, mailraft_ignored_paths, mailraft_certificate_names]
        | select('string') | list == []
    fail_msg: List two servers and a witness, set mailraft_test_user, and write lists in brackets. Don't use --limit or --forks 1.
    quiet: true
  run_once: true # noqa: run-once[task]

- name: Survey the hosts
  ansible.builtin.import_tasks: survey.yml
  vars:
    mailraft_survey_user: "{{ mailraft_test_user if mailraft_is_server else '' }}"

- name: Work out what to do
  ansible.builtin.set_fact:
    mailraft_plan: "{{ mailraft_surveys | mailraft.deploy.pair_plan(mailraft_pair_settings) }}"
  run_once: true # noqa: run-once[task]

- name: Run mailraft's own checks
  ansible.builtin.include_tasks: preflight.yml
  when: mailraft_plan.needs_preflight

- name: Stop if there are problems
  ansible.builtin.include_tasks: refuse.yml
  when: mailraft_plan.problems | length > 0

# This has to come before the tunnel, whose new keys would cut off the old host.
- name: Check that mailraft allows the replacement
  ansible.builtin.include_tasks: check_replacement.yml
  when: mailraft_is_source and (mailraft_plan.replaces_server or mailraft_plan.replaces_witness)

- name: Show the plan
  ansible.builtin.debug:
    msg:
      direction: from {{ mailraft_plan.source }} to {{ mailraft_plan.target }}
      steps: "{{ mailraft_plan.todo | join(', ') }}"
      packages: "{{ mailraft_plan.packages | join(' ') }}"
      paths: "{{ (mailraft_plan.paths + mailraft_source.named_paths) | unique | join(' ') }}"
      notes: "{{ mailraft_plan.notes }}"
  changed_when: ansible_check_mode
  when: mailraft_is_target and mailraft_plan.todo | length > 0

- name: End a dry run here, because each later step depends on the one before
  ansible.builtin.meta: end_play
  when: ansible_check_mode

- name: Set up the hosts
  module_defaults:
    ansible.builtin.apt:
      install_recommends: false
      cache_valid_time: 3600
      lock_timeout: 600
  block:
    - name: Claim the new server
      ansible.builtin.include_tasks: claim.yml
      when: mailraft_is_target and 'files' in mailraft_plan.todo

    - name: Install mailraft
      ansible.builtin.include_tasks: package.yml
      when: "'mailraft' not in mailraft_host.packages"

    - name: Install the programs that mailraft needs
      ansible.builtin.apt:
        name: "{{ mailraft_needed }}"
      vars:
        mailraft_needed: "{{ ['wireguard-tools'] + (['haproxy', 'nftables'] if mailraft_is_server else []) }}"
      when: mailraft_needed is not subset(mailraft_host.packages)

    - name: Set up the tunnel
      ansible.builtin.import_tasks: wireguard.yml

    # Unlike preflight.yml, this needs the package and the tunnel, but nothing on the existing server has been restarted yet.
    - name: Check that mailraft supports the existing server
      ansible.builtin.command:
        argv: "{{ ['mailraft', 'host', 'init', '--dry-run', mailraft_peer_tunnel_address] + mailraft_plan.confirm_options }}"
      changed_when: false
      when: mailraft_is_source and mailraft_host.stage == 'new'

    - name: Make the mail services wait for the tunnel at boot
      ansible.builtin.copy:
        src: order.conf
        dest: /etc/systemd/system/wg-quick@wg0.service.d/
        mode: "0644"

    - name: Copy the mail software and its configuration
      ansible.builtin.include_tasks: files.yml
      when: mailraft_is_server and 'files' in mailraft_plan.todo

    - name: Replicate MariaDB
      ansible.builtin.include_tasks: mariadb.yml
      when: mailraft_is_server and 'mariadb' in mailraft_plan.todo

    - name: Replicate Redis
      ansible.builtin.include_tasks: redis.yml
      when: mailraft_is_server and 'redis' in mailraft_plan.todo

    - name: Replace the witness
      ansible.builtin.include_tasks: witness.yml
      when: not mailraft_is_server and mailraft_plan.replaces_witness

    - name: Connect the servers
      ansible.builtin.include_tasks: join.yml
      when: "'join' in mailraft_plan.todo"

    # The pair is live now, so the run must reach its summary. These two steps end by checking their effect, for verify.yml.
    - name: Set up the floating IP
      ansible.builtin.include_tasks:
        file: keepalived.yml
        apply:
          ignore_errors: true
      when: mailraft_is_server and mailraft_floating_ip | length > 0

    - name: Get certificates
      ansible.builtin.include_tasks:
        file: certbot.yml
        apply:
          ignore_errors: true
      when: mailraft_is_server and mailraft_certificate_names | length > 0 and mailraft_host.requested_names | length == 0

- name: Verify the pair
  ansible.builtin.include_tasks: verify.yml
  when: mailraft_is_server

- name: Unlock the hosts
  ansible.builtin.import_tasks: unlock.yml

- name: List what's left for you to do
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'pair-summary.j2').splitlines() }}"
  when: mailraft_is_source

- name: Fail if the pair doesn't work
  ansible.builtin.debug:
    msg: "{{ mailraft_pair_failures + ['Fix this, and then repeat the run.'] }}"
  failed_when: true
  when: mailraft_is_source and mailraft_pair_failures | length > 0
