package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/member/config"
	"mailraft/member/recovery"
	"mailraft/store/backup"

	"github.com/urfave/cli/v2"
)

// snapshotCommand returns the "snapshot" commands, which back up a cluster so
// that it can be restored after losing every member.
//
// A backup is a single stream containing the replicated state and the message
// content (headers and bodies). Its header (head) identifies the cluster, and
// its trailer (tail) holds the counts and checksum.
//
// A backup normally includes the Safety Net. That's left out if the mail is
// split among several shards, because a restore has to fit everything on one
// member.
func snapshotCommand() *cli.Command {
	quiet := &cli.BoolFlag{Name: "quiet", Aliases: []string{"q"}, Usage: "don't show progress"}
	output := outputFlag(outputTable, outputJSON)

	return newGroup("snapshot", "back up and restore a cluster",
		newCommand("save FILE|-",
			"back up the cluster's state and all mail (only undelivered mail with multiple shards) to a file or standard output\n"+
				"Mail keeps flowing during the backup. The file is not compressed or encrypted, but is readable only by its owner.\n"+
				"Exit code: 0 if the backup is complete, nonzero if it failed or if some message content was not available from any "+
				"member.\n"+example("mailraft snapshot save - | age -R backup.pub > backup.age"),
			connectedAction(oneArgument, saveBackup),
			append(connectionFlags(), quiet, output,
				forceFlag("there is no quorum; the backup may be missing recent mail"))...),
		newCommand("inspect FILE|-", "verify a backup and summarize its contents",
			sessionAction(oneArgument, inspectBackup), quiet, output),
		newCommand("restore FILE|-",
			"create a cluster from a backup, with this host as its first member\n"+
				"The other members must join with new tokens or a new join secret, and empty data directories.\n"+
				"Delivery is suspended until you run \"mailraft queue resume --all\", "+
				"because mail delivered since the backup would be delivered again. "+
				"See docs/queue/recovery.md for the full procedure.",
			surviveHangup(sessionAction(oneArgument, restoreBackup)),
			configFlag(),
			quiet,
			output,
			reasonFlag,
			stringFlag("name", "`NAME` of the new cluster; default: the original name")),
	)
}

// newProgressReporter returns a callback that periodically prints progress to
// standard error, or nil if --quiet is set. The callback takes the number of
// message contents and bytes processed so far, and gets the totals from h.
func newProgressReporter(s *session) func(h backup.Header, contents, bytes int64) {
	if s.Bool("quiet") {
		return nil
	}
	const interval = 2 * time.Second
	next := time.Now().Add(interval)
	return func(h backup.Header, contents, bytes int64) {
		if now := time.Now(); now.After(next) {
			next = now.Add(interval)
			s.errs.printf("%s of %s messages, %s of %s\n",
				formatCount(contents), formatCount(h.ContentCount), api.FormatBytes(bytes), api.FormatBytes(h.ContentBytes))
		}
	}
}

func saveBackup(s *session) error {
	body, err := s.client.Backup(s.ctx, s.Bool("force"))
	if err != nil {
		return err
	}
	defer body.Close()

	var head backup.Header
	var tail backup.Trailer
	summary := s.screen
	if file := s.argument; file == "-" {
		// Standard output is taken by the backup itself.
		summary = s.errs
		head, tail, err = copyBackup(s, body, s.rawOut)
	} else {
		head, tail, err = saveFile(s, body, file)
	}
	if err != nil {
		return err
	}

	return printBackup(s, summary, head, tail)
}

// copyBackup copies a backup from body to w, verifying it along the way.
func copyBackup(s *session, body io.Reader, w io.Writer) (backup.Header, backup.Trailer, error) {
	head, tail, err := backup.Check(io.TeeReader(body, w), newProgressReporter(s))
	if errors.Is(err, backup.ErrDamaged) {
		err = fmt.Errorf("received an incomplete backup; check the member's log: %w", err)
	}
	return head, tail, err
}

// saveFile writes a backup to file, which must not already exist. It writes to
// a temporary file, which files.Commit renames on success and removes on error,
// so a failed backup never appears under that name.
func saveFile(s *session, body io.Reader, file string) (head backup.Header, tail backup.Trailer, err error) {
	if _, err := os.Lstat(file); err == nil {
		return head, tail, fmt.Errorf("%s already exists; choose another name", file)
	}
	partial := file + ".partial"
	f, err := os.OpenFile(partial, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, os.ErrExist) {
		return head, tail, fmt.Errorf("%s already exists; remove it unless another backup is in progress", partial)
	}
	if err != nil {
		return head, tail, fmt.Errorf("save: %w", err)
	}
	head, tail, err = copyBackup(s, body, f)
	return head, tail, files.Commit(f, file, err)
}

func openBackup(s *session) (io.ReadCloser, error) {
	if file := s.argument; file != "-" {
		return os.Open(file)
	}
	return io.NopCloser(s.App.Reader), nil
}

func inspectBackup(s *session) error {
	f, err := openBackup(s)
	if err != nil {
		return err
	}
	defer f.Close()
	head, tail, err := backup.Check(f, newProgressReporter(s))
	if err != nil {
		return err
	}
	return printBackup(s, s.screen, head, tail)
}

// printBackup prints a summary of a backup to w. JSON goes to the underlying
// writer, so that it isn't altered. It returns an error if the backup is
// missing any message content. The trailer only lists the first 100 missing
// IDs.
func printBackup(s *session, w screen, head backup.Header, tail backup.Trailer) error {
	if s.output == outputJSON {
		if err := writeJSON(w.Writer, map[string]any{"backup": head, "contents": tail}); err != nil {
			return err
		}
	} else {
		printBackupSummary(w, head, tail)
	}
	if tail.Absent > 0 {
		return fmt.Errorf("the backup is missing the content of %s because no running member has it; use -o json for a partial list",
			countItems(tail.Absent, "message"))
	}
	return nil
}

// printBackupSummary prints a backup's summary as text.
func printBackupSummary(w screen, head backup.Header, tail backup.Trailer) {
	counts := tail.Counts
	w.printf("Backup of cluster %s (%s), generation %d, as of %s\n",
		head.Name, head.Boundary, head.Generation, formatTime(head.Time))
	w.printf("created by %s, version %s; sha256 %s\n\n", head.Member, head.Version, tail.SHA256)

	t := newTable(w, "")
	t.addFieldf("messages", "%s, %s undelivered, %s in the Safety Net",
		formatCount(counts.Messages), formatCount(counts.Active), formatCount(counts.InSafetyNet))
	t.addRow("accepted", orDash(formatTime(counts.Oldest))+" to "+orDash(formatTime(counts.Newest)))
	t.addRow("state", api.FormatBytes(tail.StateBytes))
	t.addFieldf("content", "%s, %s", countItems(tail.ContentCount, "message"), api.FormatBytes(tail.ContentBytes))
	if tail.Expired > 0 {
		t.addRow("expired during backup", "content of "+countItems(tail.Expired, "message"))
	}
	if tail.Absent > 0 {
		t.addRow("MISSING", "content of "+countItems(tail.Absent, "message"))
	}
	omitted := "tracking records, /etc/mailraft"
	if head.WithoutSafetyNet {
		omitted = "DELIVERED MAIL (the Safety Net), because the cluster has multiple shards; " + omitted
	}
	t.addRow("not included", omitted)
	t.Flush()

	if len(counts.Databases) == 0 {
		return
	}
	w.println()
	t = newTable(w, "database\tundelivered\tdelivered\tsize\tfrom\tto")
	for _, d := range counts.Databases {
		t.addRow(d.Name, formatCount(d.Pending), formatCount(d.Delivered), api.FormatBytes(d.Bytes),
			orDash(formatTime(d.Oldest)), orDash(formatTime(d.Newest)))
	}
	t.Flush()
}

// restoreBackup implements "snapshot restore". It runs offline, creating the
// first member of a new cluster in the local data directory, and then prints
// the remaining steps.
func restoreBackup(s *session) error {
	cfg, err := config.Load(s.String("config"))
	if err != nil {
		return configurationError(err)
	}

	f, err := openBackup(s)
	if err != nil {
		return err
	}
	defer f.Close()

	// Switch to the data directory's owner, so that the service can use the
	// files we create. The backup had to be opened first, as it may be readable
	// only by root.
	if err := s.prepareDataDir(cfg.Dir); err != nil {
		return err
	}
	if err := dropPrivileges(cfg.Dir); err != nil {
		return err
	}

	req := recovery.RestoreRequest{
		Name:     s.String("name"),
		By:       currentUser(),
		Reason:   s.String("reason"),
		Progress: newProgressReporter(s),
	}
	r, err := recovery.Restore(cfg, f, req, newWarningLog(s))
	if err != nil {
		return err
	}

	if s.output == outputJSON {
		return writeJSON(s.rawOut, r)
	}

	s.printf(
		"created cluster %s (%s) from the backup taken at %s: %s, %s undelivered; its first member is %s (queue database ID %s).\n",
		r.Name, r.Boundary, formatTime(r.Backup.Time), countItems(r.Counts.Messages, "message"), formatCount(r.Counts.Active),
		r.Member, r.MemberID)
	if r.MissingContent > 0 {
		s.printf("the content of %s was not in the backup; see: mailraft message list --state %s\n",
			countItems(r.MissingContent, "message"), api.StateLost)
	}
	if r.Backup.WithoutSafetyNet {
		s.println("all mail is now in shard 1; mail delivered before the backup cannot be resubmitted")
	}

	s.printf("Delivery is suspended. Start the member:\n\n  %s\n\n", s.startCommand())
	if cfg.Cluster.FormsItself() {
		s.printf("The old join secret was revoked. Put a new one in %s on every host, "+
			"and start the others with empty data directories.\n\n", cfg.Cluster.JoinSecretFile)
	} else {
		s.printf("Create a token for each of the other members, which must join with empty data directories. "+
			"Add --witness for a witness, and --shard N if there were multiple shards:\n\n"+
			"  mailraft --socket %s boundary token\n\n", cfg.Socket)
	}
	s.printf("Review the queues, then resume delivery:\n\n  mailraft --socket %s queue resume --all\n", cfg.Socket)
	return nil
}
