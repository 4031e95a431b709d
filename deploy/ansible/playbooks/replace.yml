---
# Replacing a host takes the same steps as adding it, with the survivor as the source.
- name: Replace the lost server or witness given by -e mailraft_replace=NAME
  ansible.builtin.import_playbook: pair.yml
  vars:
    mailraft_may_replace: true
