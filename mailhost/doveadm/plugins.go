package doveadm

import (
	"context"
	"time"
)

// PluginCheck reports whether doveadm on one server stores mail in the same
// format as the users' protocols do. An error means that it couldn't tell.
type PluginCheck func(context.Context) (PluginReport, error)

// PluginReport is the result of a [PluginCheck].
type PluginReport struct {
	Mismatch string // the problem in the configuration files and its fix, or empty
	// LoadedAt changes whenever Dovecot starts or reloads. Until then, it keeps
	// its old plugins regardless of the files.
	LoadedAt time.Time
}
