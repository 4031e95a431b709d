package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"mailraft/admin/api"
	"mailraft/internal/files"

	"github.com/urfave/cli/v2"
)

// messageExportCommand returns "message export", which saves messages as files,
// either for inspection or as a backup before removing them from the queue.
func messageExportCommand() *cli.Command {
	return newQuery("export [ID…|-]",
		"export messages to files\n"+
			"ID.eml contains the message as it is delivered, and ID.json contains its envelope, recipients and history.\n"+
			"The messages stay in the queue. Suspend them first if they must not change during the export.",
		anyArguments, exportMessages,
		filterFlags(allMessagesFlag(), flagWithDefault("dir", ".", "output `DIR`, created if necessary"))...)
}

func exportMessages(s *session) error {
	// The user must either select some messages or pass --all.
	q, err := s.readSelection("id" /* argFilter */)
	if err != nil {
		return err
	}
	if err := s.checkSelection(hasSelection(q)); err != nil {
		return err
	}

	dir := s.String("dir")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("export: %w", err)
	}

	// Include each message's recipients and history, for ID.json.
	q.Set("detail", "true")
	n := 0
	err = api.Each(s.ctx, s.client, "/v1/messages", q, func(m api.Message) error {
		n++
		if err := exportMessage(s, dir, m); err != nil {
			return fmt.Errorf("export %s: %w", m.ID, err)
		}

		// The table format only prints a total, at the end.
		if s.output == outputTable {
			return nil
		}
		_, err := fmt.Fprintln(s.rawOut, m.ID)
		return err
	})

	if err == nil && s.output == outputTable {
		s.printf("%d exported to %s\n", n, dir)
	}
	return err
}

// exportMessage writes m to dir as ID.eml and ID.json. The JSON file is written
// last, so its presence means the export is complete.
func exportMessage(s *session, dir string, m api.Message) error {
	base, route := filepath.Join(dir, m.ID.String()), apiPath("messages", m.ID.String(), "content")
	if err := writeFile(base+".eml", func(w io.Writer) error { return s.download(w, route, nil, "*/*") }); err != nil {
		return err
	}
	return writeFile(base+".json", func(w io.Writer) error { return writeJSON(w, m) })
}

// writeFile atomically creates or replaces the named file with the output of
// write. Only the owner can read it. If write fails, any existing file is left
// unchanged.
func writeFile(name string, write func(io.Writer) error) error {
	f, err := os.CreateTemp(filepath.Dir(name), "."+filepath.Base(name)+"-*")
	if err != nil {
		return err
	}
	return files.Commit(f, name, write(f))
}
