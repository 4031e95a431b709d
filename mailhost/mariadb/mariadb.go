// Package mariadb reads the state of the replication of the MariaDB on this host. Many sites keep their users and passwords
// there. It changes nothing, and needs no password, because Debian lets root log in by the socket.
package mariadb

import (
	"context"
	"errors"
	"strings"
	"time"

	"mailraft/internal/program"
)

const queryTimeout = 15 * time.Second

// ErrDenied means that root cannot log in by the socket. MariaDB logs each such attempt.
var ErrDenied = errors.New("MariaDB denied root login via its socket")

// Source is a server whose changes this MariaDB should fetch. It lacks the texts of errors, because they can quote a password.
type Source struct {
	Host      string
	IsWorking bool   // changes are fetched and applied
	Failure   string // the number of the error that has stopped the replication; empty if it runs, retries, or was stopped by hand
}

// ListSources returns no sources if MariaDB replicates nothing, and an error if none runs on this host.
func ListSources(ctx context.Context) ([]Source, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()

	// A connection would let mariadb.socket start a MariaDB that the administrator has stopped.
	if state, _ := program.Run(ctx, "", "systemctl", "show", "--property=ActiveState", "--value", "mariadb"); state != "active\n" {
		return nil, errors.New("MariaDB is not running on this host")
	}

	// A service has no HOME, without which the client would miss a password in /root/.my.cnf.
	table, err := program.Run(ctx, "", "env", "HOME=/root",
		"mariadb", "--protocol=socket", "--batch", "--column-names", "-e", "show all slaves status")
	switch {
	case err == nil:
		return parseSources(table), nil
	case strings.Contains(err.Error(), "(28000)"): // the SQLSTATE of each refused login
		return nil, ErrDenied
	}
	return nil, err
}

// parseSources reads a table with tabs, whose first line names the columns.
func parseSources(table string) (sources []Source) {
	heading, rows, _ := strings.Cut(table, "\n")
	names := strings.Split(heading, "\t")

	for line := range strings.Lines(rows) {
		row := map[string]string{}
		for i, value := range strings.SplitN(line, "\t", len(names)) {
			row[names[i]] = value
		}

		// One thread fetches the changes, and another one applies them.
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
