package admin

import (
	"bufio"
	"net/http"
	"time"

	"mailraft/admin/api"
)

// backupStallMax limits the time in which a client must accept each part of a backup. While a
// backup is written, the disk space of expired mail is not released.
const backupStallMax = time.Minute

// serveBackup sends a backup of this member's state and content. After an error it aborts the
// connection. The client can tell that the backup is incomplete, because its end is missing.
func (s *Server) serveBackup(w http.ResponseWriter, r *http.Request) {
	if !isTrue(r.URL.Query(), "stale") {
		v, _, err := s.openCurrentView(r.Context())
		if err != nil {
			writeProblem(w, s.explainNoQuorum(r.Context(), err))
			return
		}
		v.Close()
	}
	s.logAccess(r, "backup requested")
	w.Header().Set("Content-Type", api.TypeBackup)
	start := time.Now()
	out := &backupWriter{w: w, c: http.NewResponseController(w)}
	b := bufio.NewWriterSize(out, 256<<10)
	err := s.Backup.Save(r.Context(), b)
	if err == nil {
		err = b.Flush()
	}
	if err == nil {
		s.Logger.Info("backup sent", "bytes", out.written, "took", time.Since(start).String())
		return
	}
	s.Logger.Warn("backup failed", "bytes", out.written, "took", time.Since(start).String(), "error", err)
	if out.written > 0 {
		panic(http.ErrAbortHandler)
	}
	writeProblem(w, err)
}

// backupWriter limits the time for each write instead of the time for the whole reply.
type backupWriter struct {
	w       http.ResponseWriter
	c       *http.ResponseController
	written int64
}

func (b *backupWriter) Write(p []byte) (int, error) {
	_ = b.c.SetWriteDeadline(time.Now().Add(backupStallMax)) // fails only if there is no connection, as in tests
	n, err := b.w.Write(p)
	_ = b.c.SetWriteDeadline(time.Time{}) // the connection may be used for other requests
	b.written += int64(n)
	return n, err
}
