package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"mailraft/admin/api"
)

// This file implements the last part of "mailraft demo", a mailbox server
// failure. Database DB1 has two copies, each a directory: a receives mail, and
// b is an old backup of it. We destroy a, and the cluster fails over to b and
// resubmits the missing mail.

// demoSlack is copy b's replication slack. It can be short because we know
// exactly when the copy was made.
const demoSlack = "2s"

func (d *demo) copyDir(name string) string { return filepath.Join(d.mailDir, "DB1", name) }

// createCopyB backs up copy a and registers the backup as copy b.
// --data-through tells the cluster that b has all mail delivered until now, so
// a failover only has to resubmit later mail. Delivery to the database must be
// suspended.
func (d *demo) createCopyB(ctx context.Context) error {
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

// failDatabase destroys copy a, then waits until copy b is active and has all
// the mail. To see what a copy is missing, it audits the copy's directory
// against the ledger.
func (d *demo) failDatabase(ctx context.Context) error {
	if err := d.waitDelivered(ctx, "a"); err != nil {
		return err
	}
	auditOfB, err := d.ledger.Audit(d.copyDir("b"))
	if err != nil {
		return err
	}
	// Replace the directory with a file so that deliveries and health checks
	// fail, as they would on a broken disk.
	dir := d.copyDir("a")
	if err := os.Rename(dir, dir+".dead"); err != nil {
		return err
	}
	if err := os.WriteFile(dir, nil, 0o600); err != nil {
		return err
	}
	died := time.Now()
	d.printLine("\nSimulating a disk failure on copy a. Copy b is missing %d messages.", len(auditOfB.Lost))
	// The cluster's Active Manager detects the failure and activates copy b on its own.
	var db api.One[api.Database]
	err = waitUntil(ctx, "for copy b to become active", func() (bool, error) {
		err := d.cluster.Get(ctx, "/v1/databases/DB1", &db)
		return db.Item.Active == "b", err
	})
	if err != nil {
		return err
	}
	d.failoverTime = time.Since(died)
	d.printLine("  Active Manager activated copy b after %s and requested the missing mail",
		formatSeconds(d.failoverTime))
	// The activation created a resubmit request for the mail that b is missing.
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
	d.resubmitTime = time.Since(died)

	d.printLine("  request %s is %s: %d messages resubmitted, %d of them discarded as duplicates",
		request.ID, request.State, request.Total.Sent, request.Total.Duplicates)
	return nil
}

// waitDelivered waits until every accepted message is in the named copy.
func (d *demo) waitDelivered(ctx context.Context, name string) error {
	return waitUntil(ctx, "for all mail to reach copy "+name, func() (bool, error) {
		a, err := d.ledger.Audit(d.copyDir(name))
		return len(a.Lost) == 0, err
	})
}
