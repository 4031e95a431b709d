package member

import (
	"slices"
	"testing"

	"mailraft/admin/api"
)

func TestReportsShowThePresentMail(t *testing.T) {
	h := newTestBoundary(t, 2)
	sent := uint64(0)
	h.until("the reports have the rates", func() bool {
		h.send(4)
		sent += 4
		accepting, delivering := 0.0, 0.0
		for _, r := range (host{h.members[0]}).Status(h.ctx).Reports {
			accepting += r.Accepting
			if i := slices.IndexFunc(r.Out, func(f api.Outflow) bool { return f.Queue == "db/DB1" }); i >= 0 {
				delivering += r.Out[i].Rate
			}
			if r.DiskFree <= 0 || r.DiskTotal <= r.DiskFree {
				t.Errorf("%d of %d bytes are free", r.DiskFree, r.DiskTotal)
			}
		}
		return accepting > 0 && delivering > 0
	})
	h.finished()
	before := h.members[0].countMail() // on a busy machine, some messages were rejected and sent again
	if h.rcpt(0, "eve@unknown.test") < 500 {
		t.Error("an unknown domain was accepted")
	}
	sum := h.members[0].countMail()
	if n := sum.Rejected - before.Rejected; n != 1 {
		t.Errorf("%d rejections, want 1", n)
	}
	other := h.members[1].countMail()
	if sum.Accepted+other.Accepted < sent || sum.Delivered+other.Delivered < sent {
		t.Errorf("counted %+v and %+v, want %d messages", sum, other, sent)
	}
}
