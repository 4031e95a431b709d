package replication

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// parseCopies parses a comma-separated list of copies such as `ab 2r INBOX @250
// \Seen`. The fields are the servers, the activation number ("r" marks a
// repeated delivery), the folder, the save time and the flags. Activation N
// delivers at time 100*N.
func parseCopies(text string) (all copies) {
	for i, one := range strings.Split(text, ",") {
		words := strings.Fields(one)
		m := message{Folder: words[2], UID: number(i), isExpunged: words[2] == mail.ExpungedFolder}
		m.stamp = mail.Stamp{Activation: uint64(words[1][0] - '0'), Repeated: strings.HasSuffix(words[1], "r")}
		m.Received = number(100 * m.stamp.Activation)
		m.Saved = m.Received
		for _, word := range words[3:] {
			if _, err := fmt.Sscanf(word, "@%d", &m.Saved); err != nil {
				m.Flags += " " + word
			}
		}
		for _, server := range words[0] {
			m.side = Side(server - 'a')
			all = append(all, m)
		}
	}
	return all
}

// takeSteps applies deduplication steps to a model of the servers until none are left.
func takeSteps(t *testing.T, all copies) copies {
	const now = 1000
	for range 10 {
		s := chooseStep(all)
		if len(s.loser) == 0 {
			return all
		}
		for i, m := range all {
			if slices.Contains(s.keeper, m) {
				m.Flags += " " + s.missingFlags(m)
				if s.folder != "" {
					m.Folder, m.Saved = s.folder, now
				}
			} else if slices.Contains(s.loser, m) {
				m.Folder, m.isExpunged, m.Saved, m.Flags = mail.ExpungedFolder, true, now, m.Flags+" "+mail.DuplicateKeyword
			}
			all[i] = m
		}
	}
	t.Fatal("deduplication didn't terminate")
	return nil
}

// This test tries every combination of a few folders. Each IMAP move leaves
// another tombstone in Expunged.
func TestMessageThatIsVisibleOnBothServersStaysVisible(t *testing.T) {
	list := func(delivery, moved string) (all []string) {
		places := []string{"INBOX", "Junk", "Work" + moved, "Expunged" + moved, "Expunged" + moved}
		for set := 1; set < 1<<len(places); set++ {
			var chosen []string
			for i, place := range places {
				if set&(1<<i) != 0 {
					chosen = append(chosen, delivery+place)
				}
			}
			if text := strings.Join(chosen, ", "); parseCopies(text).has(message.isVisible) {
				all = append(all, text)
			}
		}
		return all
	}
	for _, older := range list("a 1 ", " @150") {
		for _, newer := range list("b 2r ", " @250") {
			all := takeSteps(t, copyToBothSides(takeSteps(t, parseCopies(older+", "+newer))))
			if !all.has(message.isVisible) {
				t.Errorf("%s, %s: all copies were deduplicated", older, newer)
			}
		}
	}
}

// copyToBothSides simulates a sync, treating each copy that's missing from a
// server as new to it.
func copyToBothSides(all copies) copies {
	for _, m := range all {
		m.side = 1 - m.side
		if !slices.Contains(all, m) {
			all = append(all, m)
		}
	}
	return all
}

func describeVisible(all copies) string {
	var list []string
	for _, m := range all.filter(message.isVisible) {
		list = append(list, strings.Join(strings.Fields(fmt.Sprint(m.stamp.Activation, " ", m.Folder, " ", m.Flags)), " "))
	}
	slices.Sort(list)
	return strings.Join(slices.Compact(list), ", ")
}

func TestUserKeepsOneDeliveryWithAllChanges(t *testing.T) {
	for name, c := range map[string]struct{ stored, want string }{
		"apart: untouched":                 {`a 1 INBOX, b 2r INBOX`, `2 INBOX`},
		"apart: flags of both":             {`a 1 INBOX \Seen \Recent, b 2r INBOX \Answered`, `2 INBOX \Answered \Seen`},
		"apart: older moved":               {`a 1 Archive @150, b 2r INBOX`, `2 Archive`},
		"apart: newer moved":               {`a 1 INBOX, b 2r Archive @250`, `2 Archive`},
		"apart: both moved":                {`a 1 Archive @150, b 2r Trash @250`, `2 Trash`},
		"apart: moved from a rule's place": {`a 1 Archive @150, b 2r Lists`, `2 Archive`},
		"apart: newer rescued from spam":   {`a 1 Junk, b 2r Expunged @250, b 2r INBOX @250`, `2 INBOX`},
		"apart: older rescued from spam":   {`a 1 Expunged @150, a 1 INBOX @150, b 2r Junk`, `2 INBOX`},
		"apart: older moved and back":      {`a 1 Expunged @150, a 1 Expunged @160, a 1 INBOX @160, b 2r INBOX`, `2 INBOX`},
		"apart: older deleted, restored":   {`a 1 Expunged @150, a 1 Lists @160, b 2r Lists`, `2 Lists`},
		"apart: a rule's copy is left":     {`a 1 Expunged @150, a 1 Work, b 2r INBOX, b 2r Work`, `2 Work`},
		"apart: older deleted":             {`a 1 Expunged @250, b 2r INBOX`, ``},
		"apart: older flagged as deleted":  {`a 1 INBOX \Deleted, b 2r INBOX`, ``},
		"apart: newer deleted":             {`a 1 Archive @150, b 2r Expunged @250`, ``},
		"apart: deleted, then filed":       {`a 1 Expunged @150, b 2r Archive @250`, `2 Archive`},
		"apart: deleted, then flagged":     {`a 1 Expunged @150, b 2r INBOX \Flagged`, `2 INBOX \Flagged`},
		"apart: moved by copy and delete":  {`a 1 Expunged @150, a 1 Archive @150, b 2r INBOX`, `2 Archive`},
		"apart: a rule copies both":        {`a 1 INBOX, a 1 Work, b 2r INBOX, b 2r Work`, `2 INBOX, 2 Work`},
		"apart: a rule's copy and a move":  {`a 1 Archive @150, a 1 Work, b 2r INBOX, b 2r Work`, `2 Archive, 2 Work`},
		"apart: older copied":              {`a 1 INBOX, a 1 Work @150, b 2r INBOX`, `1 Work, 2 INBOX`},
		"apart: both copied":               {`a 1 INBOX, a 1 Work @150, b 2r INBOX, b 2r Home @250`, `1 Work, 2 Home, 2 INBOX`},
		"apart: copied, newer deleted":     {`a 1 INBOX, a 1 Work @150, b 2r Expunged @250`, `1 Work`},
		"apart: marked, but not yet moved": {`a 1 INBOX $MailraftDuplicate, b 2r INBOX`, `2 INBOX`},
		"apart: we have removed one":       {`a 1 Expunged @150 $MailraftDuplicate, b 2r INBOX`, `2 INBOX`},

		"met: same folder":                {`ab 1 INBOX \Seen, ab 2r INBOX \Answered`, `1 INBOX \Seen \Answered`},
		"met: sent without a check":       {`ab 1 INBOX, b 2r INBOX`, `1 INBOX`},
		"met: filed before the newer":     {`ab 1 Archive @150, b 2r INBOX \Seen`, `1 Archive \Seen`},
		"met: deleted before the newer":   {`ab 1 Expunged @150, b 2r INBOX`, ``},
		"met: deleted in the same second": {`ab 1 Expunged @200, b 2r INBOX`, `2 INBOX`},
		"met: older deleted as duplicate": {`ab 1 Expunged @250, ab 2r INBOX`, `2 INBOX`},
		"met: newer deleted as duplicate": {`ab 1 INBOX, ab 2r Expunged @250`, `1 INBOX`},
		"met: duplicate in the trash":     {`ab 1 INBOX, ab 2r Trash @250`, `1 INBOX, 2 Trash`},
		"met: flagged as deleted":         {`ab 1 INBOX \Deleted, ab 2r INBOX`, `2 INBOX`},
		"met: moved, later deleted":       {`ab 1 Expunged @150, ab 1 Expunged @250, ab 2r INBOX`, `2 INBOX`},
		"met: fetched back by the user":   {`ab 1 Expunged @150, ab 2r INBOX @300 $MailraftDuplicate`, `2 INBOX $MailraftDuplicate`},
		"met: marked, but not yet moved":  {`ab 1 Expunged @150, ab 2r INBOX $MailraftDuplicate`, ``},
		"met: we have removed one":        {`ab 1 Expunged @150 $MailraftDuplicate, ab 2r INBOX`, `2 INBOX`},

		"copies of one delivery":   {`ab 2r INBOX, ab 2r Work`, `2 INBOX, 2 Work`},
		"the operator wants it":    {`a 1 Expunged @150, b 2 INBOX`, `2 INBOX`},
		"the operator wants both":  {`ab 1 INBOX, ab 2 INBOX`, `1 INBOX, 2 INBOX`},
		"three in one folder":      {`ab 1 INBOX, ab 2r INBOX, a 3r INBOX`, `1 INBOX`},
		"third after a removal":    {`ab 1 Expunged @260 $MailraftDuplicate, ab 2r Archive @250, a 3r INBOX`, `2 Archive`},
		"third after a duplicate":  {`a 1 Expunged @250, a 2r INBOX, b 3r INBOX`, `2 INBOX`},
		"two deleted as duplicate": {`ab 1 Expunged @350, ab 2r Expunged @250, ab 3r INBOX`, `3 INBOX`},
	} {
		t.Run(name, func(t *testing.T) {
			for _, isSwapped := range []bool{false, true} { // the service may run on either server
				all := parseCopies(c.stored)
				for i := range all {
					if isSwapped {
						all[i].side = 1 - all[i].side
					}
				}
				all = takeSteps(t, copyToBothSides(takeSteps(t, all)))
				if got := describeVisible(all); got != c.want {
					t.Errorf("the user has %q, want %q", got, c.want)
				}
			}
		})
	}
}

// The user saw both deliveries on server b and deleted one. Server a still has
// it, but only until the next sync.
func TestDuplicatePendingDeletionIsNotTheOneKept(t *testing.T) {
	for stored, survivor := range map[string]string{
		`a 1 INBOX, b 1 Expunged @250, ab 2r INBOX`:       "2",
		`ab 1 INBOX, a 2r INBOX, b 2r Expunged @250`:      "1",
		`a 1 INBOX, ab 2r INBOX`:                          "2",
		`a 1 Archive @150, ab 2r INBOX`:                   "2",
		`a 1 Archive @150, b 1 Expunged @250, b 2r INBOX`: "2",
		`a 1 Archive @150, b 2r INBOX`:                    "2",
	} {
		visible := takeSteps(t, parseCopies(stored)).filter(message.isVisible)
		if !visible.has(func(m message) bool { return fmt.Sprint(m.stamp.Activation) == survivor && m.side == Peer }) {
			t.Errorf("%s: delivery %s was deduplicated", stored, survivor)
		}
	}
}
