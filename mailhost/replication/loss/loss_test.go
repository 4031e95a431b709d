package loss

import (
	"slices"
	"strings"
	"testing"
)

// parseMailbox parses the entries for one message, such as "passive INBOX,
// active Expunged new". Keywords that describe the whole mailbox can appear in
// any entry.
func parseMailbox(text string) Mailbox {
	says := func(fact string) bool { return strings.Contains(text, fact) }
	m := Mailbox{
		HasCheckpoint: !says("no-checkpoint"), IsMerging: says("merging"), IsSuspended: says("suspended"), WasInSync: says("was-in-sync"),
		IsActiveBehind: says("active-behind"), IsPassiveBehind: says("passive-behind"), IsActiveAccountedFor: says("adds-up"),
	}

	for one := range strings.SplitSeq(text, ",") {
		words := strings.Fields(one)
		has := func(word string) bool { return slices.Contains(words, word) }
		m.Entries = append(m.Entries, Entry{
			Folder: words[1], OnPassive: has("passive"), IsUserTombstone: has("Expunged"), IsSyncTombstone: has("Removed"),
			OnBoth: has("synced"), IsNew: has("new"), IsGapOnOther: has("gap"),
			InDeletedFolder: has("Gone"), WasResubmitted: has("resubmitted"), PredatesPassiveRole: has("predates-role"),
		})
	}
	return m
}

// cases gives the expected verdict for the first entry of each mailbox. The
// tests in package scheduler derive such entries from folders and UIDs.
var cases = map[string]struct {
	entries string
	want    Verdict
}{
	"unchanged":   {entries: "passive INBOX synced, active INBOX synced", want: OK},
	"deleted":     {entries: "passive INBOX, active Expunged new", want: OK},
	"moved":       {entries: "passive INBOX, active Archive new", want: OK},
	"half merged": {entries: "passive Archive new merging, active Expunged new synced", want: OnlyOnPassive},
	"recovered":   {entries: "passive INBOX suspended, active INBOX", want: OK},

	"a tombstone has expired":     {entries: "passive Expunged", want: OK},
	"lost during a sync":          {entries: "passive Removed new", want: LostDuringSync},
	"expunged before a failover":  {entries: "passive Removed new predates-role", want: OK},
	"expunged before any sync":    {entries: "passive Removed new no-checkpoint", want: OK},
	"a sync has copied a move":    {entries: "passive Removed new, active Archive", want: OK},
	"a backup replays a deletion": {entries: "passive Removed new, active Expunged adds-up", want: OK},

	"lost":                            {entries: "passive INBOX", want: LostOnActive},
	"lost in one of two folders":      {entries: "passive INBOX, active Archive synced", want: LostOnActive},
	"recovered in one of two folders": {entries: "passive INBOX suspended, passive Archive, active Archive new", want: LostOnActive},
	"an old tombstone is no deletion": {entries: "passive INBOX, active Expunged", want: LostOnActive},
	"lost on the passive server":      {entries: "active INBOX", want: LostOnPassive},
	"lost after a killed sync":        {entries: "active INBOX new gap", want: LostOnPassive},

	"expunged while it was active":    {entries: "active INBOX, passive Removed new", want: OK},
	"expunged on the standby":         {entries: "active INBOX was-in-sync, passive Removed new", want: RemovedOnPassive},
	"Expunged emptied on the standby": {entries: "active Expunged was-in-sync, passive Removed new", want: RemovedOnPassive},
	"expunged after a killed sync":    {entries: "active INBOX new gap was-in-sync, passive Removed new", want: RemovedOnPassive},
	"moved by doveadm on the standby": {entries: "active INBOX was-in-sync, passive Removed new, passive Trash new", want: RemovedOnPassive},
	"renumbered by a merge":           {entries: "active INBOX new gap was-in-sync, passive Removed new, passive INBOX new", want: OK},
	"removed as a duplicate":          {entries: "active INBOX was-in-sync, passive Removed new, passive Expunged new", want: OK},

	"filed":       {entries: "passive Archive new, active INBOX", want: FiledOnPassive},
	"new mail":    {entries: "active INBOX new", want: OK},
	"diverged":    {entries: "passive INBOX new", want: OnlyOnPassive},
	"resubmitted": {entries: "passive INBOX new resubmitted", want: OK},

	"a backup has deleted mail":     {entries: "passive INBOX passive-behind adds-up", want: OK},
	"a backup has a deleted folder": {entries: "passive Gone new adds-up", want: OK},
	"a backup, and a loss":          {entries: "passive Gone new", want: LostOnActive},
	"both were rolled back":         {entries: "passive INBOX passive-behind active-behind adds-up", want: LostOnActive},
}

func TestClassifyDistinguishesLossFromDeletion(t *testing.T) {
	for name, c := range cases {
		if verdicts, _ := parseMailbox(c.entries).Classify(); verdicts[0] != c.want {
			t.Errorf("%s: got verdict %d, want %d", name, verdicts[0], c.want)
		}
	}
}

func TestEachRuleDecidesACase(t *testing.T) {
	isNeeded := map[int]bool{}
	for _, c := range cases {
		m := parseMailbox(c.entries)
		rules := m.rules(m.Entries[0], m.buildIndex())
		for i := range rules {
			others := slices.Delete(slices.Clone(rules), i, i+1)
			isNeeded[i] = isNeeded[i] || decide(others) != decide(rules)
		}
	}

	for i := range len(isNeeded) {
		if !isNeeded[i] {
			t.Errorf("no test case depends on row %d of the table", i+1)
		}
	}
}
