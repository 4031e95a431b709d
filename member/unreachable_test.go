//go:build e2e

package member

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/smtp"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/member/config"
)

// serveMXRecords gives every domain an MX host with an address in 192.0.2.0/24.
func serveMXRecords(t *testing.T) string {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go func() {
		q := make([]byte, 1500)
		for n := byte(0); ; n++ {
			_, from, err := c.ReadFrom(q)
			if err != nil {
				return
			}
			end := 12
			for q[end] != 0 {
				end += int(q[end]) + 1
			}
			r := append([]byte{q[0], q[1], 0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0}, q[12:end+5]...)
			switch binary.BigEndian.Uint16(q[end+1:]) {
			case 15:
				r = append(r, 0xc0, 12, 0, 15, 0, 1, 0, 0, 0, 60, 0, 7, 0, 10, 2, 'm', 'x', 0xc0, 12)
			case 1:
				r = append(r, 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 1+n%200)
			default:
				r[7] = 0
			}
			c.WriteTo(r, from)
		}
	}()
	return c.LocalAddr().String()
}

// DNS works, but the member can't connect to any MX host, as when port 25 is
// blocked. The loopback source address makes each connection fail locally.
func TestTotalOutboundFailureIsReported(t *testing.T) {
	dns := serveMXRecords(t)
	h := newTestBoundary(t, 1, func(c *config.Config) {
		c.Deliver.Resolvers, c.Deliver.SourceAddresses = []string{dns}, []string{"127.0.0.1"}
		c.SMTP.RelayNetworks = []string{"127.0.0.0/8"}
	})
	m := h.members[0]
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: "mx:"}}})

	for n := 1; n <= tables.MinStalledDomains; n++ {
		to := []string{fmt.Sprintf("bob@customer%d.example", n)}
		if err := smtp.SendMail(m.cfg.SMTP.Listen, nil, "anna@example.test", to, []byte("Subject: hi\r\n\r\nhi\r\n")); err != nil {
			t.Fatal(err)
		}
		h.until("every domain is failing", func() bool {
			failing := 0
			for _, d := range m.deliverer.Destinations() {
				failing += min(d.Failures, 1)
			}
			return failing == n
		})

		r := m.localReport()
		want := n == tables.MinStalledDomains
		if isDown := len(r.Out) == 1 && r.Out[0].State == api.FlowDown; (len(r.Unusable) == 1) != want || isDown != want {
			t.Errorf("with %d unreachable domains, got %+v and flows %+v", n, r.Unusable, r.Out)
		}
	}
}
