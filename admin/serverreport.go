package admin

import (
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
)

// recordServerReport records a health report from the mailbox server on this
// member's host, shortened to a size that can be stored.
//
// Health reports can trigger a failover, so a remote client with a mailbox
// server certificate can't send them (see newReportHandler). They arrive every
// few seconds and are therefore left out of the audit trail.
func recordServerReport(c *call, req api.ServerRequest) (api.Change, error) {
	if !slices.Contains([]api.UserService{api.UsersUntried, api.UsersServed, api.UsersFailed}, req.Users) {
		return api.Change{}, api.BadRequestf("users must be %q or %q", api.UsersServed, api.UsersFailed)
	}

	// A stale view could reject a database or copy that was just added.
	if err := c.openCaughtUpView(); err != nil {
		return api.Change{}, err
	}
	d, err := c.requestedDatabase()
	if err != nil {
		return api.Change{}, err
	}
	if d.Copy(req.Copy) == nil {
		return api.Change{}, noSuchCopy(d, req.Copy)
	}

	change := api.Change{AsOf: c.asOf, DryRun: req.DryRun, Items: []api.ChangeItem{}}
	if req.DryRun {
		return change, nil
	}
	report := command.ServerReport{Database: d.Name, Copy: req.Copy, Member: c.Self, Report: req.Shorten()}
	result, err := c.propose(command.KindServer, report)
	change.Index = result.Index
	return change, err
}
