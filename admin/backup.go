package admin

import (
	"bufio"
	"net/http"
	"time"

	"mailraft/admin/api"
)

// backupStallMax limits the time in which a client must accept each part of a backup. While a
// backup is written, the disk space of expired mail is not freed.
const backupStallMax = time.Minute

// serveBackup streams a backup of this member's state and of all mail to an administrator. Unless the request
// allows a stale backup, the member first catches up with the leader. After an error in the middle it aborts
// the connection. The client can then tell that the backup is incomplete, because its end is missing.
func serveBackup(c *call) error {
	if err := c.refuseOnWitness("has no mail to back up"); err != nil {
		return err
	}

	if !c.isTrue("stale") {
		if err := c.openCurrentView(); err != nil {
			return c.explainNoQuorum(err)
		}
		c.closeView()
	}

	c.w.Header().Set("Content-Type", api.TypeBackup)
	start := time.Now()
	out := &backupWriter{reply: c.w, controller: http.NewResponseController(c.w)}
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

// backupWriter limits the time for each write instead of the time for the whole reply.
type backupWriter struct {
	reply      http.ResponseWriter
	controller *http.ResponseController
	written    int64
}

func (b *backupWriter) Write(p []byte) (int, error) {
	_ = b.controller.SetWriteDeadline(time.Now().Add(backupStallMax)) // fails only if there is no connection, as in tests
	n, err := b.reply.Write(p)
	_ = b.controller.SetWriteDeadline(time.Time{}) // the connection may be used for other requests
	b.written += int64(n)
	return n, err
}
