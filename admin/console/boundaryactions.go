package console

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// throughOptions are the times up to which an administrator may say that a copy is complete.
var throughOptions = []option{{"", "as its replication has reported"}, {"1h", "1 hour ago"}, {"12h", "12 hours ago"}, {"1d", "1 day ago"}, {"2d", "2 days ago: send everything again"}}

// planActivation activates another copy of a database. The form contains the active copy of the preview, so that
// the activation fails if another one was activated meanwhile.
func (c *Console) planActivation(r *http.Request, form url.Values, m moment, preview bool) (*action, error) {
	name, copy, through := r.PathValue("name"), form.Get("copy"), form.Get("through")
	d := findDatabase(m.Status, name)
	if d == nil {
		return nil, api.NotFoundf("there is no database %s", name)
	}
	target := slices.IndexFunc(d.Copies, func(x api.DatabaseCopy) bool { return x.Name == copy })
	if target < 0 {
		return nil, api.NotFoundf("database %s has no copy %s", name, copy)
	}
	moment, err := api.ParseMoment(through)
	if err != nil {
		return nil, api.BadRequestf("%v", err)
	}
	order := api.ActivateOrder{Copy: copy, DataThrough: moment, From: cmp.Or(form.Get("from"), d.Active), FromActivation: d.Activation}
	if text := form.Get("from_activation"); text != "" {
		if order.FromActivation, err = strconv.ParseUint(text, 10, 64); err != nil {
			return nil, api.BadRequestf("from_activation: %v", err)
		}
	}
	a := &action{Title: fmt.Sprintf("Activate copy %s of %s", copy, name), Text: "Active now: copy " + d.Active, Button: "Activate copy " + copy, Example: "the mailbox server gets a new disk", back: "/databases",
		Command: fmt.Sprintf("mailraft database activate %s --copy %s", quoteShell(name), quoteShell(copy)),
		Fields: []field{
			{Name: "through", Label: fmt.Sprintf("Copy %s has all mail until", copy), Value: through, Options: throughOptions},
			{Name: "copy", Value: copy}, {Name: "from", Value: d.Active}, {Name: "from_activation", Value: strconv.FormatUint(d.Activation, 10)},
		}}
	if through != "" {
		a.Command += " --data-through " + through
	}
	if x := d.Copies[target].Replication; x != nil && x.Stale {
		a.Note = fmt.Sprintf("Copy %s is stale: %s.", copy, x.Describe(m.Now))
	}
	if h := d.Copies[target].Health; h != nil && !h.Healthy {
		a.Danger, a.Note = true, fmt.Sprintf("Copy %s has failed. If you activate it, mail for %s waits until it works again.", copy, name)
	}
	a.commit = func(ctx context.Context, o api.Order) (string, error) {
		order.Order = o
		done, err := send[api.Activation](ctx, c, "/v1/databases/"+url.PathEscape(name)+"/activate", nil, order)
		text := fmt.Sprintf("Copy %s of %s is active.", copy, name)
		if done.Request != "" {
			text += " Request " + done.Request + " sends the missing mail again."
		}
		return text, err
	}
	if preview {
		err = c.previewActivation(r, m, a, order, d.Copies[target].Addr)
	}
	return a, err
}

// previewActivation adds what the member expects to happen.
func (c *Console) previewActivation(r *http.Request, m moment, a *action, order api.ActivateOrder, address string) error {
	name := r.PathValue("name")
	order.DryRun = true
	planned, err := send[api.Activation](r.Context(), c, "/v1/databases/"+url.PathEscape(name)+"/activate", nil, order)
	if err != nil {
		return err
	}
	count, size, duration := 0, int64(0), mail.Duration(0)
	if p := planned.Plan; p != nil {
		count, size, duration = p.Total.Sent, p.Total.Bytes, p.Duration
	}
	a.Steps = []string{fmt.Sprintf("From now on, mail for %s goes to copy %s at %s.", name, order.Copy, address)}
	if count == 0 {
		a.Steps = append(a.Steps,
			fmt.Sprintf("Nothing is sent again, because the Safety Net has no deliveries since %s.", m.Minute(planned.Start).Text),
			"The mailboxes were not checked for older mail.")
	} else {
		a.Steps = append(a.Steps,
			fmt.Sprintf("%s since %s are sent to it again: %s, in %s.", countDeliveries(count), m.Minute(planned.Start).Text, formatBytes(size), formatAbout(duration.Std())),
			"Mail that a mailbox has already may appear twice, unless its server recognizes duplicates.")
	}
	coverage, err := c.recentCoverage(r.Context())
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(coverage.Items, func(x api.Coverage) bool { return x.Database == name }); i >= 0 {
		picture := drawBars(m, &coverage.Items[i], planned.Start, barsLow)
		a.Picture = &picture
	}
	return nil
}

// planMember drains a member, or returns it to service.
func (c *Console) planMember(r *http.Request, _ url.Values, m moment, preview bool) (*action, error) {
	name, op := r.PathValue("name"), pathOp(r)
	a := &action{back: "/", Command: "mailraft boundary " + string(op) + " " + quoteShell(name)}
	done := ""
	switch op {
	case ops.Drain:
		a.Title, a.Button, a.Example, done = "Drain "+name, "Drain "+name, "kernel update", name+" is being drained."
		a.Steps = []string{
			name + " accepts no new mail. Clients use the other members.",
			"The others take over the messages in its queue within seconds.",
			"It stays a member, and accepts mail again when you return it to service.",
		}
		switch tolerance := m.Status.Boundary.Tolerance; {
		case tolerance == 0:
			a.Danger, a.Note = true, "Another member is down already. If you also stop "+name+", mail stops until one of them is up."
		case tolerance == 1:
			a.Note = "While " + name + " is stopped, no other member may fail."
		}
	case ops.Undrain:
		a.Title, a.Button, a.Example, done = "Return "+name+" to service", "Return to service", "the kernel is updated", name+" accepts mail again."
		a.Steps = []string{name + " accepts and delivers mail again."}
	default:
		return nil, api.NotFoundf("there is no such page")
	}
	a.commit = func(ctx context.Context, o api.Order) (string, error) {
		return c.change(ctx, "/v1/members/"+url.PathEscape(name)+"/"+string(op), nil, api.MemberOrder{Order: o}, done)
	}
	if preview { // the member refuses to drain if the others could not accept mail
		_, err := a.commit(r.Context(), api.Order{DryRun: true})
		return a, err
	}
	return a, nil
}
