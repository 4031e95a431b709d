//go:build e2e

package hosts

import (
	"strings"

	"mailraft/lab/internal/page"
)

// runCronJob runs the documented cron job on both servers, and checks that its guard needs no privileges.
func (s *site) runCronJob(active, passive string) {
	s.typeCommand(active, "doveadm mailbox create -A Trash") // the job fails for users who have no Trash folder

	_, job, _ := strings.Cut(page.Read(s.t, "pair/routine").Block("/etc/cron.d/empty-trash"), " root ")
	for _, command := range []string{strings.TrimSpace(job), "runuser -u nobody -- mailraft host is-active"} {
		s.typeCommand(active, command)
		s.typeCommand(passive, command+"; test $? = 1")
	}
}
