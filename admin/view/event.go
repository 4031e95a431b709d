package view

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// BoundaryEvents converts the cluster events recorded for one log entry into
// audit trail entries. The state only stores structured fields, so the
// human-readable text is generated here. If the row omitted some events, a
// final entry says how many.
func BoundaryEvents(row tables.BoundaryEvents) (list []api.BoundaryEvent) {
	add := func(e tables.BoundaryEvent, text string) {
		x := api.BoundaryEvent{
			Index:  row.Index,
			Time:   row.At,
			Kind:   cmp.Or(e.Kind, api.EventChange),
			Text:   directory.HideLogins(text),
			Object: e.Object,
			Name:   e.Name,
			Action: e.Action,
			From:   directory.HideLogins(e.From),
			To:     directory.HideLogins(e.To),
			By:     cmp.Or(e.By, row.By),
			Reason: directory.HideLogins(cmp.Or(e.Reason, row.Reason)),

			Detail:   e.Detail,
			Failover: e.Failover,
		}
		// For the activation of a database copy, Count holds the ID of the
		// resubmit request that redelivers the mail the copy is missing.
		if e.Kind == tables.BoundaryActivate {
			x.Request = RequestID(uint64(e.Count))
		}
		list = append(list, x)
	}
	for _, e := range row.Events {
		add(e, describeEvent(e))
	}
	if row.Omitted > 0 {
		more := humanize.Comma(int64(row.Omitted))
		add(tables.BoundaryEvent{}, more+" more objects were changed; for the full list, "+
			"see the log on the member that received the command")
	}
	return list
}

// nameTexts holds format strings for events whose only argument is the object's name.
var nameTexts = map[tables.BoundaryEventKind]string{
	tables.BoundaryLeader:        "Member %s became the leader",
	tables.BoundaryMemberJoined:  "Member %s joined",
	tables.BoundaryMemberDown:    "Member %s stopped responding",
	tables.BoundaryMemberUp:      "Member %s is up",
	tables.BoundaryMemberAddress: "Member %s changed its address",
	tables.BoundaryMemberDrained: "Member %s is drained",
	tables.BoundaryCopyDown:      "Copy %s failed",
	tables.BoundaryCopyUp:        "Copy %s is healthy",
	tables.BoundaryRequest:       "Resubmit request %s was created",
	tables.BoundaryToken:         "A token for a %s was created",
	tables.BoundaryRecovered:     "The cluster was recovered from member %s after the others were lost",
}

// describeEvent returns a one-line summary of e. The administrator, reason, and
// old and new values have their own API fields, so it generally leaves them
// out. The meaning of e.Count, e.From and e.To depends on the kind of event.
func describeEvent(e tables.BoundaryEvent) string {
	if text, ok := nameTexts[e.Kind]; ok {
		return fmt.Sprintf(text, e.Name)
	}

	switch e.Kind {
	case "": // administrative change
		return describeChange(e)
	case tables.BoundaryOutage:
		length := time.Duration(e.Count) * time.Second
		return "Mail flow stopped for up to " + mail.FormatDuration(length) + " because there was no quorum"
	case tables.BoundaryVoters:
		return "The voting members are now " + e.To
	case tables.BoundaryMemberLeft:
		return fmt.Sprintf("Member %s was %s", e.Name, e.Action)
	case tables.BoundaryClientJoined:
		return fmt.Sprintf("Client %s enrolled", e.Name)
	case tables.BoundaryTakeover:
		return fmt.Sprintf("Other members took over %s from %s's queue", english.Plural(int(e.Count), "message", ""), e.Name)
	case tables.BoundaryActivate:
		return fmt.Sprintf("%s was activated on copy %s; request %d resubmits the missing mail", e.Name, e.To, e.Count)
	case tables.BoundaryCA:
		return rotationTexts[e.Action]
	case tables.BoundaryRestored:
		return "The cluster was restored from a backup taken at " + e.From
	case tables.BoundaryRollback:
		return "A majority of the members restarted with outdated data, so mail may be missing"
	}
	return string(e.Kind) // recorded by a newer version
}

// rotationTexts describes each step of a certificate authority rotation.
var rotationTexts = map[ops.Op]string{
	ops.Rotate: "Members started trusting a new CA",
	ops.Use:    "The new CA started signing certificates",
	ops.Finish: "Members no longer trust the old CA",
}

// changeTexts gives the verb phrase for each administrative operation.
var changeTexts = map[ops.Op]string{
	ops.Add:           "was added",
	ops.Set:           "was changed",
	ops.Remove:        "was removed",
	ops.Suspend:       "was suspended",
	ops.Resume:        "was resumed",
	ops.Apply:         "was applied",
	ops.Retry:         "was scheduled for immediate retry",
	ops.Redirect:      "was redirected",
	ops.Bounce:        "was bounced",
	ops.Purge:         "was purged from the Safety Net",
	ops.Cancel:        "was canceled",
	ops.GiveUp:        "was declared lost",
	ops.FlushCache:    "was forgotten",
	ops.Shutdown:      "is shutting down with its server",
	ops.Boot:          "is back after a reboot",
	ops.Drain:         "is being drained",
	ops.Undrain:       "was returned to service",
	ops.Readmit:       "may join again",
	ops.Revoke:        "was revoked",
	ops.Lead:          "was made the leader",
	ops.Salvage:       "received salvaged mail from an old data directory",
	ops.ConfirmLoss:   "no longer warns about missing mail",
	ops.ConfirmTime:   "accepted the clock jump",
	ops.FinishUpgrade: "finished upgrading and can no longer be downgraded",
}

// describeChange summarizes an administrative change, as in "Domain example.org
// was added".
func describeChange(e tables.BoundaryEvent) string {
	noun := strings.ReplaceAll(string(e.Object), "-", " ")
	canFailOver := e.Object == ops.Database || e.Object == ops.Copy
	if canFailOver && (e.Action == ops.Suspend || e.Action == ops.Resume) {
		noun = "automatic activation of " + noun
	}
	text := cmp.Or(changeTexts[e.Action], string(e.Action))
	if noun != "" {
		noun = strings.ToUpper(noun[:1]) + noun[1:]
	}
	return noun + " " + e.Name + " " + text
}
