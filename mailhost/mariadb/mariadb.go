// Package mariadb reports the replication status of the local MariaDB server,
// where many sites keep their users and passwords. Its entry point is
// [ListSources].
//
// The package is read-only. It doesn't need a password, because Debian lets
// root log in over the Unix socket.
package mariadb

import (
	"context"
	"errors"
	"strings"
	"time"

	"mailraft/internal/program"
)

const queryTimeout = 15 * time.Second

// ErrDenied means that root can't log in over the Unix socket. Avoid retrying
// often, because MariaDB logs every attempt.
var ErrDenied = errors.New("MariaDB denied root login via its socket")

// Source is a server that the local MariaDB replicates from. It omits MariaDB's
// error messages, which may quote a password.
type Source struct {
	Host      string
	IsWorking bool   // both the I/O and SQL threads are running
	Failure   string // MariaDB error number that stopped replication; empty if running, retrying or stopped manually
}

// ListSources returns the configured replication sources, if any. It returns an
// error if MariaDB isn't running on this host, and ErrDenied if root can't log
// in.
func ListSources(ctx context.Context) ([]Source, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()

	// Check with systemd first. Otherwise, socket activation could start a
	// MariaDB that the admin has stopped.
	if state, _ := program.Run(ctx, "", "systemctl", "show", "--property=ActiveState", "--value", "mariadb"); state != "active\n" {
		return nil, errors.New("MariaDB is not running on this host")
	}

	// systemd services don't have HOME set, and the client needs it to find a
	// password in /root/.my.cnf.
	table, err := program.Run(ctx, "", "env", "HOME=/root",
		"mariadb", "--protocol=socket", "--batch", "--column-names", "-e", "show all slaves status")
	switch {
	case err == nil:
		return parseSources(table), nil
	case strings.Contains(err.Error(), "(28000)"): // SQLSTATE for access denied
		return nil, ErrDenied
	}
	return nil, err
}

// parseSources parses tab-separated output whose first line holds the column names.
func parseSources(table string) (sources []Source) {
	heading, rows, _ := strings.Cut(table, "\n")
	names := strings.Split(heading, "\t")

	for line := range strings.Lines(rows) {
		row := map[string]string{}
		for i, value := range strings.SplitN(line, "\t", len(names)) {
			row[names[i]] = value
		}

		// The I/O thread fetches changes, and the SQL thread applies them.
		s := Source{Host: row["Master_Host"], IsWorking: row["Slave_IO_Running"] == "Yes" && row["Slave_SQL_Running"] == "Yes"}
		for _, thread := range []string{"IO", "SQL"} {
			if number := row["Last_"+thread+"_Errno"]; row["Slave_"+thread+"_Running"] == "No" && number != "0" {
				s.Failure = number
			}
		}
		sources = append(sources, s)
	}
	return sources
}
