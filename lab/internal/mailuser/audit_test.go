package mailuser

import (
	"slices"
	"testing"
)

func TestAuditReportsEachDiscrepancy(t *testing.T) {
	read := []Place{{Folder: "INBOX", IsRead: true}}
	for name, c := range map[string]struct {
		expected Expectation
		got      []Place
		want     []Fault
	}{
		"in place":               {expected: Expectation{Places: In("INBOX", "Work")}, got: In("Work", "INBOX")},
		"deleted":                {},
		"lost":                   {expected: Expectation{Places: In("INBOX")}, want: []Fault{Missing}},
		"one of two copies lost": {expected: Expectation{Places: In("INBOX", "INBOX")}, got: In("INBOX"), want: []Fault{Missing}},
		"doubled":                {expected: Expectation{Places: In("INBOX")}, got: In("INBOX", "INBOX"), want: []Fault{Duplicated}},
		"undeleted":              {got: In("INBOX"), want: []Fault{Reappeared}},
		"other folder":           {expected: Expectation{Match: AnyFlags, Places: In("Work")}, got: In("INBOX"), want: []Fault{Misfiled}},
		"flag lost":              {expected: Expectation{Places: read}, got: In("INBOX"), want: []Fault{Misfiled}},
		"flag ignored":           {expected: Expectation{Match: AnyFlags, Places: In("INBOX")}, got: read},
		"somewhere":              {expected: Expectation{Match: Somewhere}, got: In("Work", "Sent")},
		"nowhere":                {expected: Expectation{Match: Somewhere}, want: []Fault{Missing}},
		"unknown and gone":       {expected: Expectation{Match: Unknown}},
		"unknown and there":      {expected: Expectation{Match: Unknown}, got: In("INBOX")},
	} {
		var mailbox Mailbox
		for _, place := range c.got {
			mailbox = append(mailbox, Folder{Name: place.Folder, Messages: []Message{{Number: 7, IsRead: place.IsRead}}})
		}

		var faults []Fault
		for _, d := range Audit(mailbox, Record{7: c.expected}) {
			faults = append(faults, d.Fault)
		}
		if !slices.Equal(faults, c.want) {
			t.Errorf("%s: the audit found %q, want %q", name, faults, c.want)
		}
	}
}

func TestAuditDetectsAnotherUsersMail(t *testing.T) {
	differences := Audit(Mailbox{{Name: "INBOX", Messages: []Message{{Number: 7}}}}, Record{})
	if len(differences) != 1 || differences[0].Fault != Foreign {
		t.Errorf("the audit found %v", differences)
	}
}

func TestHistoryDetectsChangesThatBreakClientCaches(t *testing.T) {
	inbox := func(validity uint32, number int, modSeq uint64) Folder {
		return Folder{User: "ann", Name: "INBOX", Validity: validity, ModSeq: modSeq, Messages: []Message{{UID: 1, Number: number}}}
	}
	for name, c := range map[string]struct {
		history                 History
		next                    Folder
		reusesUID, lowersModSeq bool
	}{
		"unchanged":              {next: inbox(1, 7, 5)},
		"UID used again":         {next: inbox(1, 8, 6), reusesUID: true},
		"HIGHESTMODSEQ fallen":   {next: inbox(1, 7, 4), lowersModSeq: true},
		"new validity":           {next: inbox(2, 8, 5), reusesUID: true},
		"new validity, allowed":  {history: History{AllowsNewValidity: true}, next: inbox(2, 8, 1)},
		"same validity, allowed": {history: History{AllowsNewValidity: true}, next: inbox(1, 8, 5), reusesUID: true},
	} {
		first := inbox(1, 7, 5)
		if c.history.CheckUIDs(first) != nil || c.history.CheckModSeq(first) != nil {
			t.Fatalf("%s: got an error with an empty history", name)
		}

		if err := c.history.CheckUIDs(c.next); (err != nil) != c.reusesUID {
			t.Errorf("%s: the UID check returned %v", name, err)
		}
		if err := c.history.CheckModSeq(c.next); (err != nil) != c.lowersModSeq {
			t.Errorf("%s: the HIGHESTMODSEQ check returned %v", name, err)
		}
	}
}
