---
- name: Create the join tokens
  ansible.builtin.include_tasks: secret_command.yml
  vars:
    mailraft_verb: "{{ 'replace' if mailraft_plan.replaces_server else 'init' }}"
    mailraft_title: mailraft host {{ mailraft_verb }}
    mailraft_argv: "{{ ['mailraft', 'host', mailraft_verb, '-o', 'json', mailraft_peer_tunnel_address] + mailraft_plan.confirm_options }}"
  when: mailraft_is_source and mailraft_plan.unjoined | length > 0 and not mailraft_plan.replaces_witness

- name: Join the witness
  ansible.builtin.include_tasks: secret_command.yml
  vars:
    mailraft_title: mailraft host join on the witness
    mailraft_argv: [mailraft, host, join]
    mailraft_input: "{{ (hostvars[mailraft_plan.source].mailraft_command.stdout | from_json).witness_token }}"
  when: not mailraft_is_server and inventory_hostname in mailraft_plan.unjoined and not mailraft_plan.replaces_witness

# A replacement's Dovecot must not start before mailraft knows that it's empty.
- name: Start the new server's services
  ansible.builtin.shell:
    cmd: |
      set -e
      rm -f /var/lib/mailraft-deploy/hold
      systemctl start postfix {{ mailraft_plan.services | map('quote') | join(' ') }}
  changed_when: true
  when: mailraft_is_target

- name: Look up the test account on the new server
  mailraft.deploy.survey:
    address: "{{ mailraft_address }}"
    user: "{{ mailraft_test_user }}"
  register: mailraft_new_survey
  when: mailraft_is_target

- name: Check that the same account owns the mail on both servers
  ansible.builtin.assert:
    that:
      - mailraft_new_survey.host.storage.owner | default('') == mailraft_source.storage.owner
      - mailraft_new_survey.host.storage.group | default('') == mailraft_source.storage.group
    fail_msg: >-
      'doveadm user {{ mailraft_test_user }}' must work here, and show the UID and GID of {{ mailraft_source.storage.owner }}.
      If your user database has numeric IDs, give that account the UID {{ mailraft_source.storage.uid }} and
      the GID {{ mailraft_source.storage.gid }}.
    quiet: true
  when: mailraft_is_target

# The host isn't a clone, so any queued mail is its own.
- name: Join the new server
  ansible.builtin.include_tasks: secret_command.yml
  vars:
    mailraft_title: mailraft host join on the new server
    mailraft_argv: [mailraft, host, join, --confirm, own-queue]
    mailraft_input: "{{ (hostvars[mailraft_plan.source].mailraft_command.stdout | from_json).server_token }}"
  when: mailraft_is_target and inventory_hostname in mailraft_plan.unjoined

- name: Finish connecting the new server
  ansible.builtin.command: mailraft host connect
  changed_when: true
  when: mailraft_is_target and mailraft_host.stage == 'connecting'

- name: Connect the existing server, which disconnects mail clients once
  ansible.builtin.command: mailraft host connect
  changed_when: true
  when: mailraft_is_source and mailraft_host.stage != 'connected' and not mailraft_plan.replaces_server

- name: Let the new server accept mail
  ansible.builtin.shell:
    cmd: |
      set -e
      rm -f /etc/systemd/system/*.service.d/mailraft-deploy.conf
      systemctl daemon-reload
      nft 'table inet mailraft-deploy; delete table inet mailraft-deploy'
      postconf -X master_service_disable
      systemctl restart postfix
  changed_when: true
  when: mailraft_is_target

- name: Record that the new server is in service
  ansible.builtin.import_tasks: finish.yml
  vars:
    mailraft_step: join
