---
- name: Check that the server can be replaced
  ansible.builtin.command:
    argv: "{{ ['mailraft', 'host', 'replace', '--dry-run', mailraft_peer_tunnel_address] + mailraft_plan.confirm_options }}"
  changed_when: false
  check_mode: false
  when: mailraft_plan.replaces_server

# A dry run only warns about this, whereas the real command needs a confirmation.
- name: Check whether the lost host has the only copy of some mail
  vars:
    mailraft_new_host: "{{ mailraft_surveys[mailraft_plan.target if mailraft_plan.replaces_server else mailraft_witness_name] }}"
  when: mailraft_new_host.cluster == '' and mailraft_new_host.hostname not in mailraft_confirm_once.split(',')
  block:
    - name: Ask the cluster about the lost host's mail
      ansible.builtin.command: mailraft boundary token --dry-run -o json --replace {{ mailraft_new_host.hostname | quote }}
      register: mailraft_preview
      changed_when: false
      check_mode: false

    - name: Stop if that mail could be lost
      ansible.builtin.fail:
        msg: "{{ (mailraft_preview.stdout | from_json).warning }}. To go on anyway, add -e mailraft_confirm_once={{ mailraft_new_host.hostname }}"
      when: "'warning' in (mailraft_preview.stdout | from_json)"
