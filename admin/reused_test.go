package admin

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

func TestMailForAReusedAddressIsRetainedAndReported(t *testing.T) {
	const anna = "anna@example.test"
	s := newFailoverSite(t)
	add := api.DirectoryRequest{Mailboxes: []api.Mailbox{{Address: anna}}}
	post[api.Change](t, s.c, "/v1/directory", nil, add)
	post[api.Change](t, s.c, "/v1/directory", nil, api.DirectoryRequest{Remove: []api.ObjectName{{Kind: ops.Mailbox, Name: anna}}})
	post[api.Change](t, s.c, "/v1/directory", nil, add)

	s.failOver()
	if got := s.run(1, mail.Delivered); !slices.Equal(got, []string{"ben"}) {
		t.Errorf("the failover resubmitted to %q, want only ben", got)
	}
	if reasons := fmt.Sprint(get[api.Status](t, s.c, "/v1/status").Reasons); !strings.Contains(reasons, "skipped mail for "+anna) {
		t.Errorf("the status does not report the skipped mail: %s", reasons)
	}

	s.age(10 * 24 * time.Hour)
	onPurpose := api.CreateResubmitRequest{Unrestored: "1", Recipients: []string{anna}, ResubmitTo: anna}
	post[api.AddedRequest](t, s.c, "/v1/requests", nil, onPurpose)
	if got := s.run(2, mail.Delivered); !slices.Equal(got, []string{"anna"}) {
		t.Errorf("the administrator's request resubmitted to %q, want anna", got)
	}
}
