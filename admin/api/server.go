package api

import (
	"strconv"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// In a pair, Postfix receives the mail and passes it to mailraft. There are two
// mail servers, each running Postfix, HAProxy, Dovecot and a member, and each
// holding one copy of a mailbox database. On each server, the service started
// by "mailraft host connect" probes these programs and reports any problems,
// which are called findings. This file defines the types for those reports.

// ServerRequest is the body of POST /v1/databases/{name}/server. Each server
// sends it to its local member.
type ServerRequest struct {
	ChangeRequest
	Copy string `json:"copy"` // name of the database copy on this host
	ServerReport
}

// Server describes the health of one of a site's mail servers.
type Server struct {
	Name     string    `json:"name"` // member name, or the copy's host if the server has never reported
	Database string    `json:"database"`
	Copy     string    `json:"copy"`
	Active   bool      `json:"active"`
	Reported mail.Time `json:"reported,omitzero"` // time of the last report; omitted if there hasn't been one
	Silent   bool      `json:"silent,omitempty"`  // the server has stopped reporting, so its last report is omitted
	ServerReport
	// How far a passive server's mailboxes are behind the active server's.
	// Omitted for the active server, and until the initial sync has finished.
	Behind *mail.Duration `json:"behind,omitempty"`

	Postfix Condition `json:"postfix"`
	Proxy   Condition `json:"proxy"` // HAProxy, which routes mail clients to the active Dovecot
	Dovecot Condition `json:"dovecot"`
	Disk    Condition `json:"disk"` // the disk that holds the mailboxes

	Problems []string `json:"problems,omitempty"` // the server's findings in human-readable form
}

// Condition is the health of one component of a server.
type Condition struct {
	Value string `json:"value"` // ok, warn, no, or none if unknown
	Short string `json:"short"` // one of a fixed set of short descriptions, such as "works"
}

// DescribeMirror says how many messages in the server's Postfix queue haven't
// been mirrored (copied to the other server in case this one fails), or that
// mirroring is off. It returns "" if the queue is empty.
func (s *Server) DescribeMirror() string {
	switch {
	case s.Queued == 0:
		return ""
	case s.IsMirrorOff:
		return "mirror off"
	}
	return strconv.Itoa(s.Unmirrored) + " not mirrored"
}

// LatestComparison returns the result of the most recent check for
// configuration differences between a database's servers, or the zero value if
// there hasn't been one.
func (st *Status) LatestComparison(database string) (newest Comparison) {
	for _, s := range st.Servers {
		isNewer := s.Comparison != nil && s.Comparison.At > newest.At
		if s.Database == database && isNewer {
			newest = *s.Comparison
		}
	}
	return newest
}

// Types used in a server's report.
type (
	ServerReport = tables.ServerReport
	UserService  = tables.UserService
	Finding      = tables.Finding
	FindingKind  = tables.FindingKind
	Comparison   = tables.Comparison
)

// Results of testing Dovecot with a sample of users. UsersServed means that it
// worked for at least one, and UsersFailed that it failed for all of them.
const (
	UsersUntried = tables.UsersUntried
	UsersServed  = tables.UsersServed
	UsersFailed  = tables.UsersFailed
)

// MaxDifferences is the maximum number of differences named in a [Comparison].
const MaxDifferences = tables.MaxDifferences

// Problems that a server can report. They're documented in package tables.
const (
	FindingPostfixDown         = tables.FindingPostfixDown
	FindingPostfixDefers       = tables.FindingPostfixDefers
	FindingPostfixBypass       = tables.FindingPostfixBypass
	FindingPostfixFallback     = tables.FindingPostfixFallback
	FindingPostfixBacklog      = tables.FindingPostfixBacklog
	FindingMilterDown          = tables.FindingMilterDown
	FindingQueueNotMirrored    = tables.FindingQueueNotMirrored
	FindingSpoolStranded       = tables.FindingSpoolStranded
	FindingSpoolCloned         = tables.FindingSpoolCloned
	FindingProxyDown           = tables.FindingProxyDown
	FindingProxyMisrouting     = tables.FindingProxyMisrouting
	FindingDovecotPort         = tables.FindingDovecotPort
	FindingDovecotSettings     = tables.FindingDovecotSettings
	FindingNestedNamespace     = tables.FindingNestedNamespace
	FindingUserList            = tables.FindingUserList
	FindingLookupSlow          = tables.FindingLookupSlow
	FindingLoginsQueued        = tables.FindingLoginsQueued
	FindingLoginsHeld          = tables.FindingLoginsHeld
	FindingUserReplication     = tables.FindingUserReplication
	FindingSelfTestFailed      = tables.FindingSelfTestFailed
	FindingDeletionsNotKept    = tables.FindingDeletionsNotKept
	FindingIMAPBroken          = tables.FindingIMAPBroken
	FindingHookBroken          = tables.FindingHookBroken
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
	FindingCompareFailed       = tables.FindingCompareFailed
	FindingFilesDiffer         = tables.FindingFilesDiffer
	FindingFileCompareFailed   = tables.FindingFileCompareFailed
)
