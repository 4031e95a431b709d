---
# An interrupted join may have created the member already, and then needs no token.
- name: Create a token for the new witness
  ansible.builtin.command:
    argv: "{{ ['mailraft', 'boundary', 'token', '-o', 'id', '--replace', mailraft_host.hostname] + mailraft_plan.confirm_options }}"
  delegate_to: "{{ mailraft_plan.source }}"
  register: mailraft_token
  changed_when: true
  failed_when: false
  no_log: true
  when: mailraft_host.cluster == ''

- name: Show any error from mailraft boundary token
  ansible.builtin.fail:
    msg: "{{ mailraft_token.stderr_lines }}"
  when: mailraft_token.rc | default(0) != 0

- name: Join the new witness
  ansible.builtin.include_tasks: secret_command.yml
  vars:
    mailraft_title: mailraft boundary join
    mailraft_argv: [mailraft, boundary, join, --address, "{{ mailraft_tunnel_address }}", "{{ mailraft_peer_tunnel_address }}:8025"]
    mailraft_input: "{{ mailraft_token.stdout | default('') }}"
