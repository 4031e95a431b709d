package admin

import (
	"context"
	"iter"
	"slices"

	"mailraft/admin/api"
	planner "mailraft/admin/directory"
	"mailraft/admin/view"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file handles requests to show and change the directory. Package
// admin/directory plans the changes.

// plannerInput returns what the planner may know about the cluster in state v.
func (s *Server) plannerInput(ctx context.Context, v *tables.View) planner.Cluster {
	return planner.Cluster{
		View:            v,
		Verifier:        verifier{server: s, ctx: ctx},
		Try:             s.trySteps,
		Tracking:        func(f api.Filter) (api.Tracked, error) { return s.Tracking(ctx, f) },
		CountDeliveries: s.reporter.CountDeliveries,
	}
}

// commandOptions returns the policy for a command. Unlike a file, a command
// names each object that it changes, so it's unlikely to be the wrong input.
func commandOptions(force bool) planner.Options {
	return planner.Options{Force: force, AllowMassChanges: true, AllowRerouting: true, KeepSpelling: true}
}

// planDirectory plans to add, update and remove the objects in req.
func planDirectory(p *plan, req api.DirectoryRequest) error {
	switch req.Mode {
	case "", ops.Add, ops.Set:
	default:
		return api.BadRequestf("mode: want add or set, got %q", req.Mode)
	}

	if req.IfVersion != "" {
		entries := command.Directory{Domains: req.Domains, Mailboxes: req.Mailboxes, Groups: req.Groups, Applications: req.Applications}
		version := fsm.DirectoryVersion(p.view.Tables, entries) + fsm.NextHopsVersion(p.view.Tables, req.NextHops)
		if req.IfVersion != formatVersion(version) {
			return problemFromReply(command.Outdated.Rejected)
		}
	}

	// A command can't set an address's sources, and always replaces its aliases.
	doc := api.Document{Domains: req.Domains, NextHops: req.NextHops, Applications: req.Applications}
	for _, m := range req.Mailboxes {
		aliases := append([]string{}, m.Aliases...)
		doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{Address: m.Address, Database: m.Database, Aliases: aliases})
	}
	for _, g := range req.Groups {
		doc.Groups = append(doc.Groups, api.DocumentGroup{Address: g.Address, Members: g.Members})
	}

	opts := commandOptions(req.Force)
	opts.Mode = req.Mode
	opts.Remove.Objects = req.Remove
	result, err := planner.Plan(p.plannerInput(p.ctx, p.view), doc, opts)
	p.Extend(&result.Plan)
	return err
}

// lookupDomain returns a domain as it was configured, without the settings that
// it inherits from its database.
func lookupDomain(v *tables.View, name string) (api.Domain, bool) {
	return v.StoredDomain(directory.DomainKey(name))
}

func lookupMailbox(v *tables.View, address string) (api.Mailbox, bool) {
	return v.Mailbox(directory.AddressKey(address))
}

func lookupGroup(v *tables.View, address string) (api.AddressGroup, bool) {
	return v.Group(directory.AddressKey(address), directory.CurrentVersion)
}

func listApplications(v *tables.View) iter.Seq[api.Application] {
	return slices.Values(v.Applications())
}

func lookupApplication(v *tables.View, name string) (api.Application, bool) {
	return v.Application(directory.ApplicationKey(name))
}

// resolveBatchSize is the number of group members expanded at a time.
const resolveBatchSize = 1000

// resolveAddresses lists the final recipients for each "address" query
// parameter, expanding any groups. Each address is resolved independently, as
// if it were a message's only recipient.
func resolveAddresses(c *call) (iter.Seq[api.Resolution], error) {
	addresses := c.query["address"]
	if len(addresses) == 0 {
		return nil, api.BadRequestf("address is required")
	}
	for _, text := range addresses {
		if _, err := mail.ParseAddress(text); err != nil {
			return nil, api.BadRequestf("%q is not a valid address", text)
		}
	}
	return func(yield func(api.Resolution) bool) {
		for _, text := range addresses {
			if !c.resolveAddress(text, yield) {
				return
			}
		}
	}, nil
}

// resolveAddress calls yield for each final recipient of the address in text,
// which must be valid. It stops and returns false if yield returns false.
func (c *call) resolveAddress(text string, yield func(api.Resolution) bool) bool {
	a, _ := mail.ParseAddress(text)

	// The result depends on whether the SMTP client is allowed to relay mail to
	// other domains. We list the recipients for a client that may relay. If
	// other clients would have the address rejected, the RCPT field shows the
	// reply they would get.
	const withRelay, withoutRelay = true, false
	rcpt, _ := directory.Verify(c.view.Tables, a, withoutRelay).(*mail.Reply)
	resolved, unexpandedGroups := directory.Resolve(c.view.Tables, []string{text}, withRelay, resolveBatchSize)

	// Expand large groups in batches, skipping recipients that appeared in an
	// earlier batch.
	seen := map[string]bool{}
	for {
		for _, x := range resolved {
			seen[x.Key()] = true
			resolution := api.Resolution{
				Original: x.Original,
				Address:  x.Address,
				Kind:     x.Kind.String(),
				Database: x.Database,
				NextHop:  x.NextHop,
				Via:      x.Via,
				Reply:    x.Reply,
				RCPT:     rcpt,
				Server:   c.mailboxServerReplies(x.Address),
			}
			if !yield(resolution) {
				return false
			}
		}

		if len(unexpandedGroups) == 0 {
			return true
		}
		resolved, unexpandedGroups = directory.Expand(c.view.Tables, unexpandedGroups, resolveBatchSize,
			func(k string) bool { return seen[k] })
	}
}

// exportDirectory returns the cluster's settings as a document that can be
// imported again. It omits the runtime state of database copies: which one is
// active, whether failover to it is suspended, and how far it has been
// replicated (DataThrough).
func exportDirectory(c *call) (api.ExportedDocument, error) {
	// Start with empty lists rather than nil, which an import would take to
	// mean "leave these objects unchanged".
	doc := api.Document{
		Parameters: map[string]string{},
		Databases:  []api.DocumentDatabase{},
		Domains:    []api.Domain{},
		Mailboxes:  []api.DocumentMailbox{},
		Groups:     []api.DocumentGroup{},
		NextHops:   []api.NextHop{},
	}

	for _, x := range params.Parameters {
		doc.Parameters[x.Name] = x.Text(c.view.Params())
	}

	for x := range c.view.Databases() {
		copies := append([]api.Copy{}, x.Copies...)
		for i := range copies {
			copies[i].Addr = copies[i].Addr.Redacted()
			copies[i].Suspended, copies[i].DataThrough = nil, 0
		}
		database := api.DocumentDatabase{Name: x.Name, Verify: &x.Verify, TestMailbox: &x.TestMailbox, Copies: copies}
		doc.Databases = append(doc.Databases, database)
	}

	doc.Domains = slices.AppendSeq(doc.Domains, c.view.Domains())
	for m := range view.Mailboxes(c.view) {
		doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{
			Address:  m.Address,
			Database: m.Database,
			Aliases:  append([]string{}, m.Aliases...),
			Sources:  m.Sources,
		})
	}
	for g := range c.view.Groups() {
		doc.Groups = append(doc.Groups, api.DocumentGroup{Address: g.Address, Members: g.Members, Sources: g.Sources, Mailbox: g.Mailbox})
	}
	doc.NextHops = slices.AppendSeq(doc.NextHops, c.view.NextHops())
	doc.Applications = c.view.Applications()

	return api.ExportedDocument{AsOf: c.asOf, Document: doc}, nil
}
