package main

import (
	"context"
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
		return fmt.Errorf("copy database: %w", err)
	}
	_, err := d.cluster.CLI(ctx, "database", "copy", "add", "DB1", "b=maildir:"+d.copyDir("b"),
		"--data-through", through.UTC().Format(time.RFC3339Nano), "--replication-slack", demoSlack)
	if err != nil {
		return err
	}
	a, err := d.ledger.Audit(d.copyDir("b"))
	d.printLine("  added copy b of DB1 with %d messages; new mail is not replicated to it", a.Delivered)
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
	// A file in place of the directory lets deliveries and health checks fail as with a broken disk.
	dir := d.copyDir("a")
	if err := os.Rename(dir, dir+".dead"); err != nil {
		return err
	}
	if err := os.WriteFile(dir, nil, 0o600); err != nil {
		return err
	}
	died := time.Now()
	d.printLine("\nSimulating a disk failure on copy a. Copy b is missing %d messages.", len(behind.Lost))
	var db api.One[api.Database]
	err = waitUntil(ctx, "for copy b to become active", func() (bool, error) {
		err := d.cluster.Get(ctx, "/v1/databases/DB1", &db)
		return db.Item.Active == "b", err
	})
	if err != nil {
		return err
	}
	d.activated = time.Since(died)
	d.printLine("  Active Manager activated copy b after %s and requested the missing mail",
		formatSeconds(d.activated))
	var request api.OneRequest
	err = waitUntil(ctx, "for the resubmit request", func() (bool, error) {
		err := d.cluster.Get(ctx, apiPath("requests", db.Item.Request), &request)
		return !request.Ended.IsZero(), err
	})
	if err != nil {
		return err
	}
	if err := d.waitDelivered(ctx, "b"); err != nil {
		return err
	}
	d.complete = time.Since(died)

	d.printLine("  request %s is %s: %d messages resubmitted, %d of them discarded as duplicates",
		request.ID, request.State, request.Total.Sent, request.Total.Duplicates)
	return nil
}

// waitDelivered waits until a copy has all accepted messages.
func (d *demo) waitDelivered(ctx context.Context, name string) error {
	return waitUntil(ctx, "for all mail to reach copy "+name, func() (bool, error) {
		a, err := d.ledger.Audit(d.copyDir(name))
		return len(a.Lost) == 0, err
	})
}
