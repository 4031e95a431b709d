---
- name: Unlock the hosts
  ansible.builtin.import_tasks: unlock.yml

- name: List the problems
  ansible.builtin.fail:
    msg: "{{ mailraft_plan.problems + ['This run has not changed anything.'] }}"
  run_once: true # noqa: run-once[task]
