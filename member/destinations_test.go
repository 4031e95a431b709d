package member

import (
	"errors"
	"net/smtp"
	"net/textproto"
	"slices"
	"testing"

	"mailraft/admin/api"
)

func TestReportsShowCurrentMailFlow(t *testing.T) {
	h := newTestBoundary(t, 2)
	sent, attempts := 0, 0
	h.until("the reports have the rates", func() bool {
		sent, attempts = sent+4, attempts+h.send(4)
		accepting, delivering := 0.0, 0.0
		for _, r := range (adminHost{h.members[0]}).Reports(h.ctx).ByMember {
			accepting += r.AcceptRate
			if i := slices.IndexFunc(r.Out, func(f api.Outflow) bool { return f.Queue == "db/DB1" }); i >= 0 {
				delivering += r.Out[i].Rate
			}
			if r.DiskFree <= 0 || r.DiskTotal <= r.DiskFree {
				t.Errorf("%d of %d bytes are free", r.DiskFree, r.DiskTotal)
			}
		}
		return accepting > 0 && delivering > 0
	})
	h.awaitFinished()
	first, second := h.members[0].countMail(), h.members[1].countMail()
	if n := int(first.Accepted + second.Accepted); n < sent || n > attempts {
		t.Errorf("counted %d accepted messages, but %d were sent in %d attempts", n, sent, attempts)
	}
	if n := int(first.Delivered + second.Delivered); n < sent || n > attempts {
		t.Errorf("counted %d deliveries, but %d messages were sent in %d attempts", n, sent, attempts)
	}
}

func TestARejectedMessageIsCountedOnce(t *testing.T) {
	h := newTestBoundary(t, 2)
	m := h.members[0]
	var before uint64
	h.until("a recipient in an unknown domain is rejected", func() bool {
		before = m.countMail().Rejected // an earlier attempt may have been deferred
		err := smtp.SendMail(m.smtpPorts.Addrs()[0], nil, "s@example.org", []string{"eve@unknown.test"}, nil)
		reply := (*textproto.Error)(nil)
		return errors.As(err, &reply) && reply.Code == 550
	})
	if n := m.countMail().Rejected - before; n != 1 {
		t.Errorf("%d rejections, want 1", n)
	}
}
