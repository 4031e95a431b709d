package admin

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

var (
	deliveredToA  = mail.Outcome{Result: mail.Delivered, Copy: "a", Activation: 1}
	dryRunRequest = api.ChangeRequest{DryRun: true}
)

func TestRecipientIncludesSubaddressesOfTheSameMailbox(t *testing.T) {
	const anna = "anna@site.test"
	for _, tt := range []struct {
		name, domain, setting, database, to string
		mailboxes                           []string
		want                                int
	}{
		{name: "default route", domain: "*", setting: "+", database: "DB1", to: "Anna+Shop", want: 1},
		{name: "second delimiter", domain: "*", setting: "+-", database: "DB1", to: "anna-shop+x", want: 1},
		{name: "other delimiter", domain: "*", setting: "-", database: "DB1", to: "anna+shop"},
		{name: "no delimiter", domain: "*", database: "DB1", to: "anna+shop"},
		{name: "unsupported delimiter", domain: "*", setting: "#", database: "DB1", to: "anna+shop"},
		{name: "double name", domain: "*", setting: "+", database: "DB1", to: "anna-lena"},
		{name: "separate Maildir", domain: "*", setting: "+", database: "files", to: "anna+shop"},
		{name: "listed Maildir", domain: "site.test", setting: "+", database: "files", to: "anna+shop", mailboxes: []string{anna}, want: 1},
		{name: "separate mailbox", domain: "site.test", setting: "+", database: "DB1", to: "anna+shop",
			mailboxes: []string{anna, "anna+shop@site.test"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := admintest.New(t)
			b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "files", Copies: []tables.Copy{{Name: "a", Addr: "maildir:/x"}}})
			change := command.Directory{Domains: []api.Domain{{
				Name: tt.domain, Kind: api.Accepted, AnyMailbox: true, Database: tt.database, Delimiters: directory.DelimitersFor(tt.setting),
			}}}
			for _, address := range tt.mailboxes {
				change.Mailboxes = append(change.Mailboxes, directory.Mailbox{Address: address, Database: tt.database})
			}
			b.Must(command.KindDirectory, change)
			b.Report(b.Must(command.KindAccept, command.Accept{Submission: mail.Submission{
				Content:  mail.Content{ID: mail.ContentID{1}, Size: 1000, NotAfter: b.Now + 1000},
				Envelope: mail.Envelope{Recipients: []string{tt.to + "@site.test"}, Relay: true},
				Primary:  admintest.M1,
				Holders:  []mail.MemberID{admintest.M1, admintest.M2},
			}}).ID, deliveredToA)

			c := newClient(t, b)
			for _, isHelpdesk := range []bool{false, true} {
				order := api.CreateResubmitRequest{ChangeRequest: dryRunRequest, Recipients: []string{anna}, OwnMail: isHelpdesk}
				if n := post[api.AddedRequest](t, c, "/v1/requests", nil, order).Plan.Total.Sent; n != tt.want {
					t.Errorf("resubmits %d messages, want %d (helpdesk: %t)", n, tt.want, isHelpdesk)
				}
			}
			for _, filter := range []string{"recipient", "address", "search"} {
				if n := len(get[api.List[api.Message]](t, c, "/v1/messages", "state", "all", filter, anna).Items); n != tt.want {
					t.Errorf("filter %s lists %d messages, want %d", filter, n, tt.want)
				}
			}
		})
	}
}

func TestDestructiveCommandsIgnoreSubaddresses(t *testing.T) {
	b := admintest.New(t)
	b.Accept(1, "shop@client.test", 1000, "anna@example.test")
	b.Accept(2, "shop@client.test", 1000, "ben@example.test", "anna+shop@example.test")
	b.Accept(3, "shop@client.test", 1000, "anna+shop@example.test")
	c := newClient(t, b)
	anna := query("recipient", "anna@example.test")

	for op, want := range map[ops.Op]int{ops.Remove: 1, ops.Bounce: 1, ops.Suspend: 1, ops.Retry: 3} {
		if n := post[api.Change](t, c, "/v1/messages/"+string(op), anna, api.MessageRequest{ChangeRequest: dryRunRequest}).Count; n != want {
			t.Errorf("%s changes %d messages, want %d", op, n, want)
		}
	}

	listed := get[api.List[api.Message]](t, c, "/v1/messages", "detail", "true").Items[1]
	if got := listed.ForRecipient(anna).FirstRecipient; got != "anna+shop@example.test" {
		t.Errorf("a search for anna shows the result for %s", got)
	}
}

func TestRequestWarnsAboutUnmatchedRecipientsAndRelayedMail(t *testing.T) {
	b := admintest.New(t)
	far := api.Domain{Name: "far.test", Kind: directory.Relay, NextHop: "smtp://far:25"}
	b.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{far}})
	b.Report(b.Accept(1, "shop@client.test", 1000, "anna+shop@example.test"), deliveredToA)
	relayed := b.Accept(2, "shop@client.test", 1000, "zoe@far.test")
	b.Report(relayed, mail.Outcome{Result: mail.Relayed})
	c := newClient(t, b)
	warnings := func(order api.CreateResubmitRequest) string {
		return fmt.Sprint(post[api.AddedRequest](t, c, "/v1/requests", nil, order).Warnings)
	}

	got := warnings(api.CreateResubmitRequest{Recipients: []string{"bne@example.test", "anna@example.test", "crl@example.test"}})
	if !strings.Contains(got, "bne@") || !strings.Contains(got, "crl@") || strings.Contains(got, "anna@") {
		t.Errorf("with two typos: %s", got)
	}
	for _, order := range []api.CreateResubmitRequest{{IDs: []mail.ID{relayed}}, {Recipients: []string{"zoe@far.test"}}} {
		if got := warnings(order); !strings.Contains(got, "can resubmit it with --relayed") {
			t.Errorf("%+v: %s", order, got)
		}
	}
	if got := warnings(api.CreateResubmitRequest{Recipients: []string{"nobody@far.test"}}); strings.Contains(got, "relayed") {
		t.Errorf("without any mail: %s", got)
	}
}
