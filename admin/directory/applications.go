package directory

import (
	"fmt"
	"slices"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/limit"
	"mailraft/internal/mail/ops"
)

// This file plans changes to applications. The state machine stores them as they
// are, so all the validation is here.

// addApplications plans to add or update applications, and then to remove those in
// Options.Remove. In that order, a renamed application's network is never without a
// policy.
func (d *draft) addApplications(applications []api.Application) {
	planned := indexBy(d.view.Applications(), api.Application.Key)
	var written []api.Application
	for _, x := range applications {
		if problem := planning.RequireFormat2(d.view, "applications"); problem != nil {
			d.fail(ops.Application, x.Name, problem)
			return
		}
		x = d.putApplication(x)
		planned[x.Key()], written = x, append(written, x)
	}

	for _, n := range d.opts.Remove.Objects {
		if n.Kind == ops.Application {
			d.removeApplication(n.Name)
			delete(planned, directory.ApplicationKey(n.Name))
		}
	}
	d.checkNetworks(written, planned)
}

// putApplication plans to write x, and returns it in normalized form if it's valid.
func (d *draft) putApplication(x api.Application) api.Application {
	old, exists := d.view.Application(x.Key())
	x, invalid := x.Normalize()
	if invalid == nil {
		invalid = limit.ValidateRate(x.Rate)
	}
	if invalid != nil { // don't show its settings, since the webhook may be a secret URL
		d.failInvalid(ops.Application, x.Name, invalid.Error())
		return api.Application{Name: x.Name}
	}

	item := api.ChangeItem{Kind: ops.Application, Name: x.Name, From: old.Settings(), To: x.Settings()}
	item = d.checkChange(item, exists, nil /* invalid */, noDatabase)
	c := command.Directory{Applications: []api.Application{x}}
	c.IfVersion = fsm.DirectoryVersion(d.view.Tables, c)
	d.AddItemAndStep(item, command.KindDirectory, c)

	if planning.IsChange(item) && len(x.Recipients) > 0 && len(x.Senders) == 0 {
		d.Warnf("application %s has no senders, so its envelope sender must be one of its recipients, or bounces could reach others; "+
			"to allow another, use --sender", x.Name)
	}
	return x
}

func (d *draft) removeApplication(name string) {
	old, exists := d.view.Application(directory.ApplicationKey(name))
	if !exists {
		d.fail(ops.Application, name, api.NotFoundf("application %q not found", name))
		return
	}

	item := api.ChangeItem{Kind: ops.Application, Name: old.Name, Action: ops.Remove, From: old.Settings()}
	d.AddItemAndStep(item, command.KindDirectory, command.Directory{RemoveApplications: []string{old.Name}})
	if len(old.Recipients) > 0 {
		d.Warnf("removing application %s lifts the restriction on its recipients", old.Name)
	}
}

// checkNetworks rejects the plan if one of the written applications shares a network
// with another of the planned ones.
func (d *draft) checkNetworks(written []api.Application, planned map[string]api.Application) {
	owners := map[string][]string{} // by network
	for name, x := range planned {
		for _, network := range x.Networks {
			owners[network] = append(owners[network], name)
		}
	}

	for _, x := range written {
		for _, network := range x.Networks {
			others := slices.DeleteFunc(slices.Clone(owners[network]), func(name string) bool { return name == x.Name })
			if len(others) > 0 {
				problem := fmt.Sprintf("networks: %s also belongs to application %s", network, slices.Min(others))
				d.failInvalid(ops.Application, x.Name, problem)
			}
		}
	}
}
