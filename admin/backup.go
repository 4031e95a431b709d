package admin

import (
	"bufio"
	"net/http"
	"time"

	"mailraft/admin/api"
)

// backupWriteTimeout is how long the client has to accept each write. Disk
// space used by expired mail isn't freed during a backup, so a stalled client
// can't be allowed to keep one open.
const backupWriteTimeout = time.Minute

// serveBackup streams a backup of this member's state and the cluster's mail
// (see Backup.Save). It first catches up with the leader, unless the request
// has stale=true.
//
// If the backup fails partway through, it's too late to send an error, so
// serveBackup aborts the connection. The client detects this because the end of
// the backup is missing.
func serveBackup(c *call) error {
	if err := c.rejectOnWitness("has no mail to back up"); err != nil {
		return err
	}

	// We only call openCaughtUpView to catch up. Backup.Save opens its own view.
	if !c.isTrue("stale") {
		if err := c.openCaughtUpView(); err != nil {
			return c.explainNoQuorum(err)
		}
		c.closeView()
	}

	c.w.Header().Set("Content-Type", api.TypeBackup)
	start := time.Now()
	out := &backupWriter{w: c.w, controller: http.NewResponseController(c.w)}
	buffer := bufio.NewWriterSize(out, 256<<10)
	err := c.Backup.Save(c.ctx, buffer)
	if err == nil {
		err = buffer.Flush()
	}

	if err == nil {
		c.Logger.Info("backup sent", "bytes", out.written, "took", time.Since(start).String())
		return nil
	}

	c.Logger.Warn("backup failed", "bytes", out.written, "took", time.Since(start).String(), "error", err)
	if out.written > 0 {
		panic(http.ErrAbortHandler)
	}
	return err
}

// backupWriter applies a timeout to each write rather than to the whole
// response, and counts the bytes written.
type backupWriter struct {
	w          http.ResponseWriter
	controller *http.ResponseController
	written    int64
}

func (b *backupWriter) Write(p []byte) (int, error) {
	_ = b.controller.SetWriteDeadline(time.Now().Add(backupWriteTimeout)) // only fails without a real connection, as in tests
	n, err := b.w.Write(p)
	_ = b.controller.SetWriteDeadline(time.Time{}) // the connection may be reused
	b.written += int64(n)
	return n, err
}
