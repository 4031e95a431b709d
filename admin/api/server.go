package api

import (
	"strconv"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A site behind Postfix has two servers, each with Postfix, HAProxy, Dovecot and a member. The service that "mailraft host
// connect" starts on each of them tries these programs, and reports their faults. This file has the documents about that.

// ServerOrder is the body of POST /v1/databases/{name}/server. A server sends it to the member on its own host.
type ServerOrder struct {
	Order
	Copy string `json:"copy"` // name of the copy on this host
	ServerReport
}

// Server describes one server of a site.
type Server struct {
	Name     string    `json:"name"` // name of its member; for a server that has never reported, the host of its copy
	Database string    `json:"database"`
	Copy     string    `json:"copy"`
	Active   bool      `json:"active"`
	Reported mail.Time `json:"reported,omitzero"` // time of its last report; missing if there was none
	Silent   bool      `json:"silent,omitempty"`  // it has stopped reporting, so that its last report is left out
	ServerReport
	// how far the mailboxes of a passive server are behind; missing for the active server, and while it is not seeded
	Behind *mail.Duration `json:"behind,omitempty"`

	Postfix Condition `json:"postfix"`
	Proxy   Condition `json:"proxy"` // the HAProxy that leads mail programs to the active Dovecot
	Dovecot Condition `json:"dovecot"`
	Disk    Condition `json:"disk"` // the disk with the mailboxes

	Problems []string `json:"problems,omitempty"` // its findings as sentences
}

// Condition is the judgement of one part of a server.
type Condition struct {
	Value string `json:"value"` // ok, warn, no, or none if it is not known
	Short string `json:"short"` // the condition in a few fixed words, such as "works" or "does not answer"
}

// DescribeCopies says how much of the mail in the server's Postfix lacks a copy. It returns "" if no mail waits.
func (s *Server) DescribeCopies() string {
	switch {
	case s.Queued == 0:
		return ""
	case s.IsMirrorOff:
		return "mirror off"
	}
	return strconv.Itoa(s.Uncopied) + " not mirrored"
}

// FindComparison returns the newest comparison of the servers of a database, or an empty one.
func (st *Status) FindComparison(database string) (newest Comparison) {
	for _, s := range st.Servers {
		isNewer := s.Comparison != nil && s.Comparison.At > newest.At
		if s.Database == database && isNewer {
			newest = *s.Comparison
		}
	}
	return newest
}

// The parts of a report.
type (
	ServerReport = tables.ServerReport
	UserService  = tables.UserService
	Finding      = tables.Finding
	FindingKind  = tables.FindingKind
	Comparison   = tables.Comparison
)

// The results of trying some users.
const (
	UsersUntried = tables.UsersUntried
	UsersServed  = tables.UsersServed
	UsersFailed  = tables.UsersFailed
)

// DifferencesMax is the number of differences that a report names.
const DifferencesMax = tables.DifferencesMax

// The faults that a server can find. Package tables explains them.
const (
	FindingPostfixDown         = tables.FindingPostfixDown
	FindingPostfixDefers       = tables.FindingPostfixDefers
	FindingPostfixBypass       = tables.FindingPostfixBypass
	FindingPostfixFallback     = tables.FindingPostfixFallback
	FindingPostfixBacklog      = tables.FindingPostfixBacklog
	FindingSpoolUncopied       = tables.FindingSpoolUncopied
	FindingSpoolStranded       = tables.FindingSpoolStranded
	FindingSpoolCloned         = tables.FindingSpoolCloned
	FindingProxyDown           = tables.FindingProxyDown
	FindingProxyMisleads       = tables.FindingProxyMisleads
	FindingDovecotPort         = tables.FindingDovecotPort
	FindingDovecotSettings     = tables.FindingDovecotSettings
	FindingUserList            = tables.FindingUserList
	FindingLookupSlow          = tables.FindingLookupSlow
	FindingUserReplication     = tables.FindingUserReplication
	FindingRehearsal           = tables.FindingRehearsal
	FindingIMAPBroken          = tables.FindingIMAPBroken
	FindingCertificateExpiring = tables.FindingCertificateExpiring
	FindingCertificateExpired  = tables.FindingCertificateExpired
	FindingFirewallRestored    = tables.FindingFirewallRestored
	FindingFirewallMissing     = tables.FindingFirewallMissing
	FindingDiskLow             = tables.FindingDiskLow
	FindingDiskUnusable        = tables.FindingDiskUnusable
	FindingDiskMissing         = tables.FindingDiskMissing
	FindingStateDisk           = tables.FindingStateDisk
	FindingPermissions         = tables.FindingPermissions
	FindingOutdated            = tables.FindingOutdated
	FindingUncompared          = tables.FindingUncompared
	FindingFilesDiffer         = tables.FindingFilesDiffer
	FindingFilesUncompared     = tables.FindingFilesUncompared
)
