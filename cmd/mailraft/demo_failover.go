package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"mailraft/admin/api"
)

// The last part of "mailraft demo" loses a mailbox server. The database DB1 has two copies, which are directories: a gets
// the mail, and b is an old backup of a. The demo destroys a, and shows that the boundary switches to b and sends the
// missing mail again.

// demoSlack is the replication slack of copy b: the safety margin by which a failover goes further back in time.
// It can be short, because the demo knows exactly when it made the copy.
const demoSlack = "2s"

func (d *demo) copyDir(name string) string { return filepath.Join(d.mail, "DB1", name) }

// copyDatabase creates copy b from copy a, like a backup. Deliveries to the database
// must be suspended.
func (d *demo) copyDatabase(ctx context.Context) error {
	through := time.Now()
	if err := os.CopyFS(d.copyDir("b"), os.DirFS(d.copyDir("a"))); err != nil {
		return fmt.Errorf("copy the database: %w", err)
	}
	_, err := d.cluster.CLI(ctx, "database", "copy", "add", "DB1", "b=maildir:"+d.copyDir("b"),
		"--data-through", through.UTC().Format(time.RFC3339Nano), "--replication-slack", demoSlack)
	if err != nil {
		return err
	}
	a, err := d.ledger.Audit(d.copyDir("b"))
	d.printLine("  DB1 has a second copy now, with %d messages; new mail is not replicated to it", a.Delivered)
	return err
}

// failDatabase destroys the active copy, and waits until the other one is active and
// has all mail.
func (d *demo) failDatabase(ctx context.Context) error {
	if err := d.waitDelivered(ctx, "a"); err != nil {
		return err
	}
	behind, err := d.ledger.Audit(d.copyDir("b"))
	if err != nil {
		return err
	}
	if err := d.destroyCopy("a"); err != nil {
		return err
	}
	died := time.Now()
	d.printLine("\nThe disk of copy a fails. Copy b lacks %d messages.", len(behind.Lost))
	var db api.One[api.Database]
	err = waitUntil(ctx, "until copy b is active", func() (bool, error) {
		err := d.queryJSON(ctx, &db, "database", "show", "DB1")
		return db.Item.Active == "b", err
	})
	if err != nil {
		return err
	}
	d.activated = time.Since(died)
	d.printLine("  the Active Manager has activated copy b after %s, and requested the missing mail",
		formatSeconds(d.activated))
	var request api.OneRequest
	err = waitUntil(ctx, "for the resubmit request", func() (bool, error) {
		err := d.queryJSON(ctx, &request, "resubmit", "show", db.Item.Request)
		return !request.Ended.IsZero(), err
	})
	if err != nil {
		return err
	}
	if err := d.waitDelivered(ctx, "b"); err != nil {
		return err
	}
	d.complete = time.Since(died)

	d.printLine("  request %s is %s: %d messages sent again, %d of them discarded because b already had them",
		request.ID, request.State, request.Total.Sent, request.Total.Duplicates)
	return nil
}

// destroyCopy replaces the directory of a copy by a file, so that deliveries and health
// checks fail as with a broken disk.
func (d *demo) destroyCopy(name string) error {
	dir := d.copyDir(name)
	if err := os.Rename(dir, dir+".dead"); err != nil {
		return err
	}
	return os.WriteFile(dir, nil, 0o600)
}

// waitDelivered waits until a copy has all accepted messages.
func (d *demo) waitDelivered(ctx context.Context, name string) error {
	return waitUntil(ctx, "until all mail is in copy "+name, func() (bool, error) {
		a, err := d.ledger.Audit(d.copyDir(name))
		return len(a.Lost) == 0, err
	})
}

// queryJSON runs a command and decodes its JSON output.
func (d *demo) queryJSON(ctx context.Context, into any, command ...string) error {
	out, err := d.cluster.CLI(ctx, append(command, "-o", "json")...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(out), into); err != nil {
		return fmt.Errorf("read the answer of mailraft %v: %w", command, err)
	}
	return nil
}
