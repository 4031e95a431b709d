package status

import (
	"mailraft/admin/api"
	"mailraft/internal/metric"
	"mailraft/internal/phrase"
)

// This file formats findings for the console, for the warnings shown before a
// switchover, and as metrics. See servers.go for how they become problems in
// the status.

// describeFinding returns a description of f that omits the server's name.
func describeFinding(f api.Finding) string {
	return lookupFinding(f.Kind).text + phrase.Prefix(": ", f.Detail)
}

// describeServerFindings adds a sentence to each server's Problems for each of its
// findings. The console displays these.
func describeServerFindings(servers []api.Server) {
	for i := range servers {
		for _, f := range servers[i].Findings {
			servers[i].Problems = append(servers[i].Problems, sentence(describeFinding(f)))
		}
	}
}

// writeServerMetrics writes the mailbox server metrics. It omits the details of
// findings, since they may contain usernames.
func writeServerMetrics(w metric.Writer, st *api.Status) {
	for _, s := range st.Servers {
		w.Gauge("server_active", "1 if this is the active server.",
			metric.Bool(s.Active), "database", s.Database, "server", s.Name)
		w.Gauge("server_silent", "1 if the server is not reporting, which leaves its services unmonitored.",
			metric.Bool(s.Silent), "database", s.Database, "server", s.Name)

		for part, c := range map[string]api.Condition{"postfix": s.Postfix, "haproxy": s.Proxy, "dovecot": s.Dovecot, "disk": s.Disk} {
			if n, isKnown := answerMetricValues[c.Value]; isKnown {
				w.Gauge("server_condition",
					"Condition of a server component (postfix, haproxy, dovecot, disk): 1 working, 0.5 needs attention, 0 failed.",
					n, "database", s.Database, "server", s.Name, "part", part)
			}
		}
		for _, f := range s.Findings {
			w.Gauge("server_finding", "1 for each root-cause problem on a server, such as certificate-expired.",
				1, "database", s.Database, "server", s.Name, "kind", string(f.Kind))
		}

		if s.DiskTotal > 0 {
			w.Gauge("server_disk_free_bytes", "Free space on the server's mail disk.",
				float64(s.DiskFree), "database", s.Database, "server", s.Name)
			w.Gauge("server_disk_total_bytes", "Size of the server's mail disk.",
				float64(s.DiskTotal), "database", s.Database, "server", s.Name)
		}
		if s.HasPostfix && !s.Silent {
			w.Gauge("server_postfix_messages", "Messages in the server's Postfix queue.",
				float64(s.Queued), "database", s.Database, "server", s.Name)
			w.Gauge("server_postfix_unmirrored_messages",
				"Messages in the server's Postfix queue that are not mirrored to the other server.",
				float64(s.Unmirrored), "database", s.Database, "server", s.Name)
		}
	}

	// Omit the metric until the first comparison has run.
	for _, d := range st.Databases {
		if c := st.LatestComparison(d.Name); c.At != 0 {
			w.Gauge("server_differences", "Differences between the servers that an administrator has not accepted.",
				float64(c.Count), "database", d.Name)
		}
	}
}
