package admin

import (
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
)

// recordServerReport records what the server on this member's host has found about its programs. The report can cause a
// failover, so the certificate of a mailbox server does not allow it. It adds no event, because it comes every few seconds.
func recordServerReport(c *call, order api.ServerOrder) (api.Change, error) {
	if !slices.Contains([]api.UserService{api.UsersUntried, api.UsersServed, api.UsersFailed}, order.Users) {
		return api.Change{}, api.BadRequestf("users must be %q or %q", api.UsersServed, api.UsersFailed)
	}

	if err := c.openCurrentView(); err != nil {
		return api.Change{}, err
	}
	d, err := c.findDatabase()
	if err != nil {
		return api.Change{}, err
	}
	if d.Copy(order.Copy) == nil {
		return api.Change{}, noSuchCopy(d, order.Copy)
	}

	change := api.Change{AsOf: c.asOf, DryRun: order.DryRun, Items: []api.ChangeItem{}}
	if order.DryRun {
		return change, nil
	}
	report := command.ServerReport{Database: d.Name, Copy: order.Copy, Member: c.Self, Report: order.Shorten()}
	answer, err := c.propose(command.KindServer, report)
	change.Index = answer.Index
	return change, err
}
