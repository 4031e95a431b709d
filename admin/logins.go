package admin

import (
	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// testNextHop has every member log in to a next hop. It only accepts those in
// the directory, so that it can't be used to scan the members' networks without
// leaving an event.
func testNextHop(c *call, req api.ChangeRequest) (api.LoginTest, error) {
	hop, err := readView(c, showObject(ops.NextHop, (*tables.View).NextHop))
	if err != nil {
		return api.LoginTest{}, err
	}
	c.closeView()

	test := api.LoginTest{NextHop: hop.Item.Address, Results: []api.LoginResult{}}
	if test.NextHop.IsMX() {
		return test, api.Conflictf("cannot test %s: it is not a specific server", test.NextHop)
	}
	if !req.DryRun {
		test.Results = c.TestLogins(c.ctx, test.NextHop)
	}
	return test, nil
}
