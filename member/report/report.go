// Package report describes a running member to operators. It turns what the parts of the member know into
// documents of the admin API, and into metrics. It only reads.
//
// Each member sends such a report to the member that was asked for the status of the boundary. There,
// package admin/status judges all reports together.
package report

import (
	"time"

	"golang.org/x/sys/unix"
	"mailraft/admin/api"
	"mailraft/cluster/port"
	"mailraft/deliver"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/resubmit"
	"mailraft/smtpd"
	"mailraft/smtpd/ingress"
	"mailraft/smtpd/milter"
	"path/filepath"
)

// Certificates returns from when and until when the certificates of the SMTP listeners are valid.
func Certificates(c *ingress.Certificates) (list []api.Certificate) {
	for _, l := range c.Lives() {
		list = append(list, api.Certificate{File: l.File, NotBefore: mail.At(l.From), NotAfter: mail.At(l.Until)})
	}
	return list
}

// Pressure converts back pressure for the admin API.
func Pressure(p resubmit.Pressure) api.Pressure {
	v := api.Pressure{Level: p.Level.String()}
	for _, r := range p.Resources {
		v.Resources = append(v.Resources, api.Resource{
			Name:     r.Name,
			Value:    max(r.Value, 0),
			Unknown:  r.Value < 0,
			Level:    r.Level.String(),
			Medium:   r.Medium,
			High:     r.High,
			Headroom: r.Headroom,
		})
	}
	return v
}

// Milters returns the state of the milters for the admin API.
func Milters(milters []*milter.Filter) (views []api.Milter) {
	for _, f := range milters {
		s := f.State()
		v := api.Milter{
			Name:        s.Name,
			Address:     s.Address,
			WhenAway:    s.WhenAway.String(),
			Away:        s.Away,
			Error:       s.Error,
			Connections: s.Open,
			Verdicts:    s.Verdicts,
		}
		if s.Away {
			v.AwayFor = mail.DurationOf(time.Since(s.Since))
		}
		views = append(views, v)
	}
	return views
}

// Shortages describes the shared resources that clients have used up.
func Shortages(server *smtpd.Server, clusterPort *port.Port, d *deliver.Deliverer) (list []string) {
	add := func(name string, shortage limit.Shortage) {
		if text := shortage.String(); text != "" {
			list = append(list, name+": "+text)
		}
	}
	handshakes, joins := clusterPort.Shortages()
	add("all SMTP sessions are in use (smtp.limits.sessions-max)", server.Shortage())
	add("too many unauthenticated connections to the cluster port (restrict it to your own hosts in the firewall)", handshakes)
	add("too many concurrent join requests (restrict the cluster port to your own hosts in the firewall)", joins)
	add("too many remote mail servers are not responding (deliver.connections-max)", d.Shortage())
	return list
}

// RaftRole converts the name that package raft gives to the state of a node.
func RaftRole(raftState string) api.RaftRole {
	switch raftState {
	case "Leader":
		return api.RaftLeader
	case "Candidate":
		return api.RaftCandidate
	case "Shutdown":
		return api.RaftStopped
	}
	return api.RaftFollower
}

// DiskTotal returns the size of a file system in bytes, or api.DiskUnknown.
func DiskTotal(dir string) int64 {
	var s unix.Statfs_t
	if err := unix.Statfs(filepath.Clean(dir), &s); err != nil {
		return api.DiskUnknown
	}
	return int64(s.Blocks) * int64(s.Bsize)
}
