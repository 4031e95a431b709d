---
- name: Unlock the hosts
  ansible.builtin.file:
    path: /run/mailraft-deploy.lock
    state: absent
  changed_when: false
  diff: false
  when: not ansible_check_mode
