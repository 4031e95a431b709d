---
- name: Sync both servers, so that a power failure can't undo the step {{ mailraft_step }}
  ansible.builtin.command: sync --file-system /etc /var/lib
  changed_when: false
  when: mailraft_is_server

- name: Record the end of the step {{ mailraft_step }}
  ansible.builtin.shell: unlink {{ mailraft_todo_dir }}/{{ mailraft_step }} && sync {{ mailraft_todo_dir }}
  changed_when: true
  when: mailraft_is_target
