package fsm

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/fsm/failover"
	"mailraft/fsm/params"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// dump shows part of the state: either a named message or a table.
func (s *script) dump(a args) string {
	v := s.f.View()
	defer v.Close()
	show, ok := map[string]func(*tables.View, args) string{
		"members": s.dumpMembers, "boundary": s.dumpBoundary, "due": s.dumpDue, "discards": s.dumpDiscards,
		"safetynet": s.dumpSafetyNet, "contents": s.dumpContents, "all": s.dumpAll, "events": s.dumpEvents,
		"ca": s.dumpCA, "clients": s.dumpClients, "lost": s.dumpLost, "formers": s.dumpFormers, "gaps": s.dumpGaps, "suspended": s.dumpSuspended, "databases": s.dumpDatabases, "health": s.dumpHealth,
		"since": s.dumpSince, "held": s.dumpHeld, "params": s.dumpParams, "requests": s.dumpRequests, "directory": s.dumpDirectory, "recipients": s.dumpKnownRecipients,
		"boundary-events": s.dumpBoundaryEvents,
		"resent":          s.dumpResent,
		"stored":          s.dumpStored,
		"time":            s.dumpTime,
		"mail-counts":     s.dumpMailCounts,
	}[a.word(0)]
	if ok {
		out := show(v, a)
		if out == "" {
			return "none"
		}
		return out
	}
	m, ok := v.Message(s.id(a.word(0)))
	if !ok {
		return "gone"
	}
	return s.line(m) + s.recipients(m)
}

// clock formats t as a time of day, prefixed with the number of days since the
// script started, if any.
func clock(t mail.Time) string {
	if t == 0 {
		return "-"
	}
	out := strings.TrimSuffix(t.Std().Format("15:04:05.000"), ".000")
	if d := int(t.Std().YearDay()) - 1; d > 0 {
		out = fmt.Sprintf("%dd+%s", d, out)
	}
	return out
}

func name(id mail.MemberID) string {
	if id == 0 {
		return "-"
	}
	return fmt.Sprintf("m%d", uint64(id))
}

func namesOf(ids []mail.MemberID) string {
	var out []string
	for _, id := range ids {
		out = append(out, name(id))
	}
	return strings.Join(out, ",")
}

func (s *script) line(m *tables.Message) string {
	out := fmt.Sprintf("%s: active primary=%s shadow=%s", s.names[m.ID], name(m.Primary), name(m.Shadow))
	if !m.Active() {
		out = fmt.Sprintf("%s: finished=%s primary=%s shadow=%s", s.names[m.ID], clock(m.Finished), name(m.Primary), name(m.Shadow))
	}
	for _, f := range []struct {
		word string
		set  bool
	}{{"acked", m.Status == tables.StatusAcknowledged}, {"marked", m.Risks.UnderReplicated}, {"waiting", m.Risks.NoOwner}, {"given-up", m.ContentLost}, {"suspended", m.Suspension != nil && !m.IsSuspended(tables.AsPoison)}, {fmt.Sprintf("quarantine=%q", m.Quarantine()), m.Quarantine() != ""}, {"overlay=" + overlay(m), m.Overlay != nil}, {"held", m.Status == tables.StatusPiece},
		{"expanding", m.Status == tables.StatusExpanding}, {"primary-end=" + clock(m.ShadowHoldStart), m.ShadowHoldStart != 0},
		{fmt.Sprintf("faults=%d", m.Faults), m.Faults > 0}, {"poison", m.IsSuspended(tables.AsPoison)}, {fmt.Sprintf("owes-expanded=%v", m.PendingExpansionDSNs), len(m.PendingExpansionDSNs) > 0}, {fmt.Sprintf("request=%d", m.Request), m.Request != 0}, {"lost-by=" + name(m.LostPrimary), m.LostPrimary != 0}, {fmt.Sprintf("pinned=%d", m.PinnedForRequest), m.PinnedForRequest != 0},
		{fmt.Sprintf("shard=%d", m.Shard.Number()), m.Shard != tables.FirstShard},
		{"recategorized", m.Recategorized}, {"of=" + s.names[m.Origin], !m.Origin.IsZero()}, {"piece-of=" + s.names[m.Parent], !m.Parent.IsZero()}} {
		if f.set {
			out += " " + f.word
		}
	}
	return out + "\n"
}

// overlay shows the header fields added to a message.
func overlay(m *tables.Message) string {
	if m.Overlay == nil {
		return ""
	}
	return strings.TrimSpace(m.Overlay.Added)
}

// recipients shows the first eight recipients and a count of the rest.
func (s *script) recipients(m *tables.Message) string {
	var b strings.Builder
	for i := range m.Recipients[:min(len(m.Recipients), 8)] {
		r := &m.Recipients[i]
		fmt.Fprintf(&b, "  %d %s %s %s", i, r.Address, r.Destination(), r.State)
		if r.State == tables.Pending {
			fmt.Fprintf(&b, " next=%s", clock(r.NextAttempt))
		} else {
			fmt.Fprintf(&b, " at=%s", clock(r.Done))
		}
		if r.Attempts > 0 {
			fmt.Fprintf(&b, " attempts=%d", r.Attempts)
		}
		if r.Activation > 0 {
			fmt.Fprintf(&b, " copy=%s/%d", r.Copy, r.Activation)
		}
		if r.LeftSafetyNet {
			b.WriteString(" gone")
		}
		if r.RejectionDoubt.RecipientExists {
			b.WriteString(" refusal-doubted")
		}
		if r.State == tables.Pending && r.InDoubt {
			b.WriteString(" in-doubt")
		}
		if r.State == tables.Pending && r.DeliveredBefore {
			b.WriteString(" delivered-before")
		}
		if r.Original != "" {
			b.WriteString(" from=" + r.Original)
		}
		if r.Detail != "" {
			b.WriteString(" detail=" + r.Detail)
		}
		if r.PendingDSNs != 0 {
			b.WriteString(" owes=" + r.PendingDSNs.String())
		}
		if a := m.RequestedDSN(r); !a.IsZero() {
			b.WriteString(strings.TrimRight(" asked="+a.Notify.String()+":"+a.ORCPT, ":"))
		}
		if r.Reply != nil {
			b.WriteString(" (" + r.Reply.String() + ")")
		}
		b.WriteByte('\n')
	}
	if n := len(m.Recipients) - 8; n > 0 {
		fmt.Fprintf(&b, "  and %d more\n", n)
	}
	return b.String()
}

func (s *script) dumpClients(v *tables.View, _ args) (out string) {
	for f := range v.Peers() {
		out += fmt.Sprintf("%s serial=%s was=%s joined=%s renewed=%s", f.Name, f.Serial, f.PreviousSerial, clock(f.Joined), clock(f.Renewed))
		if f.Role != "" {
			out += " role=" + string(f.Role)
		}
		out += "\n"
	}
	return out
}

func (s *script) dumpAll(v *tables.View, _ args) (out string) {
	for m := range v.Messages(mail.ID{}) {
		out += s.line(m)
	}
	return out
}

func (s *script) dumpEvents(v *tables.View, a args) (out string) {
	m, ok := v.Message(s.id(a.word(1)))
	if !ok {
		return "gone"
	}
	for _, e := range m.Events {
		out += fmt.Sprintf("%s %s %s %s", clock(e.At), e.Kind, name(e.Member), e.Recipient)
		text := e.Describe()
		for n, id := range s.ids {
			text = strings.ReplaceAll(text, id.String(), n)
		}
		if out = strings.TrimRight(out, " "); text != "" {
			out += " (" + text + ")"
		}
		if e.Times > 0 {
			out += fmt.Sprintf(" %d times", e.Times)
		}
		out += "\n"
	}
	return out
}

func (s *script) dumpMembers(v *tables.View, _ args) (out string) {
	for m := range v.Members() {
		out += fmt.Sprintf("%s %s up=%v since=%s complete=%d phase=%d", name(m.ID), m.Name, m.Up, clock(m.Since), m.Complete, m.Phase)
		if m.CompleteActive > 0 {
			out += fmt.Sprintf(" active=%d", m.CompleteActive)
		}
		if m.Site != "" {
			out += " site=" + m.Site
		}
		for _, f := range []struct {
			word string
			set  bool
		}{{"draining", m.Draining}, {"leaving", m.Leaving}, {"drained=" + clock(m.DrainedAt), m.DrainedAt != 0}, {"retired=" + clock(m.RetiredAt), m.IsRetired()},
			{fmt.Sprintf("left=%d", m.Remaining), m.Remaining != 0}, {"witness", m.Witness}, {"lingering", m.Lingering},
			{fmt.Sprintf("shard=%d", m.Shard.Number()), m.Shard != tables.FirstShard}} {
			if f.set {
				out += " " + f.word
			}
		}
		out += "\n"
	}
	return out
}

func (s *script) dumpFormers(v *tables.View, _ args) (out string) {
	for f := range v.FormerMembers() {
		out += strings.Join(strings.Fields(fmt.Sprintf("%s %s %s at=%s successor=%s %s %s", name(f.ID), f.Name, f.Cause, clock(f.At), name(f.Successor), f.Serial, f.Reason)), " ") + "\n"
	}
	return out
}

func (s *script) dumpGaps(v *tables.View, _ args) (out string) {
	for f := range v.RecentlyLostMembers() {
		out += fmt.Sprintf("%s of %s until %s\n", f.Name, name(f.ID), clock(f.At))
	}
	return out
}

func (s *script) dumpBoundary(v *tables.View, _ args) string {
	b, _ := v.Boundary()
	return fmt.Sprintf("%s opened=%v voters=%s learners=%s term=%d leader=%s", b.Boundary, b.Opened, namesOf(b.Voters), namesOf(b.Learners), b.Term, name(b.Leader)) + generation(b)
}

// generation describes how the cluster was recovered or restored.
func generation(b tables.Boundary) string {
	if r := b.Restored; r != nil {
		return fmt.Sprintf(" restored from %s of %s at=%d resumed=%s (%s)", r.PreviousID, clock(r.BackupTime), r.Index, clock(r.Resumed), r.Reason)
	}
	if b.Recovery == nil {
		return ""
	}
	return fmt.Sprintf(" generation=%d since %s by %s certain=%d (%s)", b.Generation, clock(b.Recovery.At), name(b.Recovery.Survivor), b.Recovery.CertainIndex, b.Recovery.Reason)
}

func (s *script) dumpCA(v *tables.View, _ args) string {
	b, _ := v.Boundary()
	out := fmt.Sprintf("signs=%q sealed=%q", b.CA, b.CAKey)
	if r := b.Rotation; r != nil {
		out += fmt.Sprintf(" pin=%s was=%s other=%q sealed=%q used=%v since=%s", r.Pin, r.PreviousPin, r.CA, r.CAKey, r.NewCASigns, clock(r.Since))
	}
	if b.Theft != nil {
		out += " stolen=" + b.Theft.Member
	}
	for m := range v.Members() {
		out += fmt.Sprintf("\n%s believes=%s signer=%s", name(m.ID), m.TrustedCA, m.SigningCA)
	}
	return out
}

func (s *script) dumpLost(v *tables.View, _ args) (out string) {
	for m := range v.Lost(mail.ID{}) {
		out += fmt.Sprintf("%s at %s\n", s.names[m.ID], namesOf(m.Holders))
	}
	return out
}

func (s *script) dumpDue(v *tables.View, a args) (out string) {
	for _, d := range v.QueuedDestinations(s.member(a.word(1))) {
		out += string(d) + ":"
		n := 0
		for w := range v.QueueEntries(s.member(a.word(1)), d) {
			if n++; n <= 10 {
				out += fmt.Sprintf(" %s at %s", s.names[w.ID], clock(w.Next))
			}
		}
		if n > 10 {
			out += fmt.Sprintf(" and %d more", n-10)
		}
		out += "\n"
	}
	return out
}

func (s *script) dumpDiscards(v *tables.View, a args) (out string) {
	for id := range v.PendingDiscards(s.member(a.word(1))) {
		out += s.names[id] + "\n"
	}
	return out
}

// dumpSafetyNet lists a database's deliveries in the Safety Net. Times are
// relative to now.
//
//	dump safetynet DB1 start=-1h end=0s
func (s *script) dumpSafetyNet(v *tables.View, a args) (out string) {
	start, end := mail.Time(0), mail.Time(0)
	if a.has("start") {
		start = s.now.Add(s.span(a.get("start", "")))
	}
	if a.has("end") {
		end = s.now.Add(s.span(a.get("end", "")))
	}
	for d := range v.SafetyNet(a.word(1), start, end) {
		out += fmt.Sprintf("%s %s recipient %d\n", clock(d.At), s.names[d.ID], d.Recipient)
	}
	return out
}

func (s *script) dumpContents(v *tables.View, _ args) (out string) {
	for row := range v.ContentRows(mail.ContentID{}) {
		n := "?"
		for name, sub := range s.subs {
			if sub.Content.ID == row.Content.ID {
				n = name
			}
		}
		out += fmt.Sprintf("%s %d\n", n, row.Refs)
	}
	return out
}

func (s *script) dumpSuspended(v *tables.View, _ args) (out string) {
	for x := range v.Suspensions() {
		out += fmt.Sprintf("%q %s by=%s reason=%s\n", x.Key, clock(x.At), x.By, x.Reason)
	}
	return out
}

func (s *script) dumpDatabases(v *tables.View, _ args) (out string) {
	for d := range v.Databases() {
		out += fmt.Sprintf("%s active=%s/%d since=%s", d.Name, d.Active, d.Activation, clock(d.ActivatedAt))
		if d.Suspended != nil {
			out += " suspended"
		}
		for _, c := range d.Copies {
			out += fmt.Sprintf(" %s=%s", c.Name, c.Addr)
			if c.DataThrough != 0 {
				out += " through=" + clock(c.DataThrough)
			}
			if c.Suspended != nil {
				out += " suspended"
			}
		}
		out += "\n"
	}
	return out
}

func (s *script) dumpHealth(v *tables.View, a args) (out string) {
	for _, r := range v.Health(a.word(1)) {
		out += fmt.Sprintf("%s %s healthy=%v since=%s seen=%s %s", r.Copy, r.Addr, r.Healthy, clock(r.Since), clock(r.LastHealthy), r.Text)
		out = strings.TrimRight(out, " ") + "\n"
	}
	return out
}

// dumpSince shows where resubmission would start if the copy were activated
// now.
//
//	dump since DB1 b through=-1h
func (s *script) dumpSince(v *tables.View, a args) string {
	d, _ := v.Database(a.word(1))
	through := mail.Time(0)
	if a.has("through") {
		through = s.now.Add(s.span(a.get("through", "")))
	}
	x := failover.ResubmitStartFor(v.Tables, d, a.word(2), through, s.now)
	return fmt.Sprintf("%s: %s", clock(x.At), s.shortenTimes(x.Text))
}

// dumpResent lists the recipients of each message that a resubmit request has
// created.
//
//	dump resent 1
func (s *script) dumpResent(v *tables.View, a args) string {
	var lines []string
	for m := range tables.Rows[*tables.Message](v.Tables, tables.Tab(tables.TabMessage)) {
		if m.Request != uint64(s.int(a.word(1))) {
			continue
		}
		line := s.names[m.Origin] + ":"
		for _, rc := range m.Recipients {
			line += " " + rc.Address
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func (s *script) dumpHeld(v *tables.View, _ args) string {
	out := "all since " + clock(safetynet.HeldSince(v.Tables, safetynet.AllDatabases, s.now))
	if h, ok := safetynet.PausedByQuorumLoss(v.Tables, s.now); ok {
		out += fmt.Sprintf("; no quorum from %s to %s: nothing expires before %s, for %s", clock(h.QuorumLost), clock(h.QuorumReturned), clock(h.Until), strings.Join(h.Databases, ","))
	}
	return out
}

// dumpParams shows the parameters that differ from their defaults.
func (s *script) dumpParams(v *tables.View, _ args) (out string) {
	p := v.Params()
	for _, d := range params.Parameters {
		if t := d.Text(p); t != d.Text(params.Defaults) {
			out += d.Name + " " + t + "\n"
		}
	}
	return out + fmt.Sprintf("longest span %s\n", mail.FormatDuration(v.LongestSpan()))
}

func (s *script) dumpDirectory(v *tables.View, _ args) (out string) {
	for d := range v.Domains() {
		out += fmt.Sprintf("domain %s %s database=%s any=%v next-hop=%s", d.Name, d.Kind, d.Database, d.AnyMailbox, d.NextHop)
		if effective, _ := v.Domain(d.Key()); effective.Verify {
			out += " verified"
		}
		out += "\n"
	}
	var boxes []string
	for m := range v.Mailboxes() {
		boxes = append(boxes, fmt.Sprintf("mailbox %s database=%s aliases=%s\n", m.Address, m.Database, strings.Join(m.Aliases, ",")))
	}
	for _, b := range slices.Compact(boxes) {
		out += b
	}
	for g := range v.Groups() {
		out += fmt.Sprintf("group %s version=%d members=%d\n", g.Address, g.Version, len(g.Members))
	}
	for h := range v.NextHops() {
		out += fmt.Sprintf("next-hop %s tls=%s credential=%s tls-name=%s ca=%d\n", h.Address, h.Policy(), h.Credential, h.TLSName, len(h.CA))
	}
	return out
}
