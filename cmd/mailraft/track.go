package main

import (
	"cmp"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// trackCommand answers a user's question "where is my mail?". The members keep records of messages after the messages
// themselves are gone, and also of mail that they rejected.
func trackCommand() *cli.Command {
	return &cli.Command{
		Name:      "track",
		Usage:     "find out what became of messages, also weeks later, and of rejected mail",
		ArgsUsage: "[ID|MESSAGE-ID]",
		Description: "With only an ID, it prints the events of this message. Otherwise it prints the latest messages that match.\n" +
			example("mailraft message track --recipient anna@example.org --newer 3d --state rejected"),
		Flags:  memberFlags(newFilterFlags(api.TrackingNames, api.TrackingStates)...),
		Action: askMember(optionalArgument, trackMessages),
	}
}

func trackMessages(s *session) error {
	q, err := s.readQuery(api.TrackingNames...)
	if err != nil {
		return err
	}
	onlyID := len(q) == 0 && s.Args().Present()
	if name := s.Args().First(); s.Args().Present() {
		key := "id"
		if _, err := mail.ParseID(name); err != nil {
			key = "message_id"
		}
		q.Set(key, name)
	}
	if !onlyID {
		return searchTracking(s, q)
	}
	return printList(s, apiPath("track"), q, listing[api.Event]{
		noun:   "event",
		header: eventHeader,
		row:    eventRow,
		id:     func(e api.Event) string { return e.Message.String() },
	})
}

// searchTracking prints a row for each message that matches, the oldest first.
func searchTracking(s *session, q url.Values) error {
	found, err := get[api.Tracked](s, apiPath("tracking"), q)
	if err != nil {
		return err
	}
	var ids []string
	for _, m := range found.Items {
		ids = append(ids, m.ID.String())
	}
	if s.output == outputID && (found.More || len(found.Unreachable) > 0) {
		fmt.Fprintln(s.App.ErrWriter, "mailraft: the list is incomplete; to see why, leave out --output id")
	}
	return printDocument(s, found, strings.Join(ids, "\n"), func(w io.Writer) {
		t := newTable(w, "time\tid\tclient\tsender\trecipient\tresult\treply")
		for _, m := range slices.Backward(found.Items) {
			t.addRow(trackingRow(m, cmp.Or(q.Get("recipient"), q.Get("address")))...)
		}
		t.Flush()
		fmt.Fprintf(w, "%d found", len(found.Items))
		if found.More {
			fmt.Fprint(w, "; there are more, use --limit N or --older TIME to show them")
		}
		if found.Since != 0 {
			fmt.Fprintf(w, "; the records begin at %s", formatTime(found.Since))
		}
		fmt.Fprintln(w)
		if len(found.Unreachable) > 0 {
			fmt.Fprintf(w, "%s did not reply; mail that was rejected there is missing\n",
				strings.Join(found.Unreachable, " and "))
		}
	})
}

// trackingRow describes a message by the recipient that the search was for, or else by the first one.
func trackingRow(m api.Message, wanted string) []string {
	others := len(m.Detail.Recipients) - 1
	m = m.ForRecipient(wanted)
	if hasNoRecipient := others < 0; hasNoRecipient {
		return []string{formatTime(m.Accepted), m.ID.String(), m.Detail.Client, senderText(m.Sender), "-", string(m.State)}
	}
	r := m.Detail.Recipients[0]
	at := m.Accepted
	recipient := truncateText(orDash(r.Address), 40)
	result := string(r.State)
	reply := ""
	if others > 0 {
		recipient += fmt.Sprintf(" (+%d)", others)
	}
	if r.State == api.StateRejected {
		at = r.Done // the record may have begun with another attempt, up to an hour before
		if r.Attempts > 1 {
			result += fmt.Sprintf(" %d times", r.Attempts)
		}
	}
	if r.Reply != nil {
		reply = truncateText(r.Reply.String(), 80)
	}
	return []string{formatTime(at), m.ID.String(), m.Detail.Client, senderText(m.Sender), recipient, result, reply}
}
