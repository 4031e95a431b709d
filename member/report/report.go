// Package report converts a running member's internal state into admin API
// documents and metrics. It consists of independent functions that never modify
// the member.
//
// When an operator requests the cluster's status, every member builds a report
// from these functions and sends it to the member handling the request. Package
// admin/status then evaluates the reports together.
//
// Start with [Checks], which defines when a member is ready to accept mail.
package report

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"
	"mailraft/admin/api"
	"mailraft/cluster/port"
	"mailraft/deliver"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
	"mailraft/smtpd"
	"mailraft/smtpd/ingress"
	"mailraft/smtpd/milter"
	"path/filepath"

	"mailraft/internal/directory"
	"mailraft/resubmit/activemanager"
)

// Certificates returns the validity period of each certificate used by the SMTP
// listeners.
func Certificates(c *ingress.Certificates) (list []api.Certificate) {
	for _, l := range c.Validities() {
		list = append(list, api.Certificate{File: l.File, NotBefore: mail.At(l.From), NotAfter: mail.At(l.Until)})
	}
	return list
}

// Pressure converts back pressure readings to their admin API form. A negative
// reading means that the value is unknown.
func Pressure(p pressure.Pressure) api.Pressure {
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

// CopyErrors returns the error from each database copy that failed w's latest check.
func CopyErrors(w *activemanager.Watch) map[directory.Addr]string {
	errs := map[directory.Addr]string{}
	for _, f := range w.Findings() {
		if !f.Healthy {
			errs[f.Addr.Redacted()] = cmp.Or(f.Text, "no response")
		}
	}
	return errs
}

// Milters returns each milter's current state in its admin API form.
func Milters(milters []*milter.Filter) (views []api.Milter) {
	for _, f := range milters {
		s := f.State()
		v := api.Milter{
			Name:          s.Name,
			Address:       s.Address,
			DefaultAction: s.DefaultAction.String(),
			Unreachable:   s.Unavailable,
			Error:         s.Error,
			Connections:   s.Open,
			Verdicts:      s.Verdicts,
		}
		if s.Unavailable {
			v.UnreachableFor = mail.DurationOf(time.Since(s.Since))
		}
		views = append(views, v)
	}
	return views
}

// Shortages returns a description of each connection limit that has been
// exhausted, including a hint for the operator.
func Shortages(server *smtpd.Server, clusterPort *port.Port, d *deliver.Deliverer) (list []mail.MemberProblem) {
	add := func(subject, name string, shortage limit.Shortage) {
		if text := shortage.String(); text != "" {
			list = append(list, mail.Problemf("shortage", subject, "%s: %s", name, text))
		}
	}
	handshakes, joins := clusterPort.Shortages()
	add("smtp-sessions", "all SMTP sessions are in use (smtp.limits.sessions-max)", server.Shortage())
	add("handshakes",
		"too many unauthenticated connections to the cluster port (restrict it to your own hosts in the firewall)", handshakes)
	add("joins", "too many concurrent join requests (restrict the cluster port to your own hosts in the firewall)", joins)
	add("outgoing-connections", "too many remote mail servers are not responding (deliver.connections-max)", d.Shortage())
	return list
}

// RaftRole converts a node state name from package raft to its admin API form.
// Unknown states are reported as follower.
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

// DiskTotal returns the size in bytes of the file system containing dir, or
// api.DiskUnknown on error.
func DiskTotal(dir string) int64 {
	var s unix.Statfs_t
	if err := unix.Statfs(filepath.Clean(dir), &s); err != nil {
		return api.DiskUnknown
	}
	return int64(s.Blocks) * int64(s.Bsize)
}
