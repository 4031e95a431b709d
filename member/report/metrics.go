package report

import (
	"mailraft/cluster/repair"
	"mailraft/cluster/replica"
	"mailraft/deliver"
	"mailraft/internal/mail"
	"mailraft/internal/metric"
	"mailraft/member/queue"
	"mailraft/smtpd/milter"
	"mailraft/store/content"
)

// WriteDeliveryMetrics writes the metrics for delivery results, DSNs and
// withdrawals. A withdrawal is an incoming message that we deferred, and then
// tried to cancel, because we didn't learn in time whether it had been
// committed.
func WriteDeliveryMetrics(w metric.Writer, d deliver.Counts, q *queue.Queue) {
	results := map[string]uint64{
		"delivered": d.Delivered,
		"relayed":   d.Relayed,
		"deferred":  d.Deferred,
		"failed":    d.Failed,
		"expired":   d.Expired,
	}
	for result, n := range results {
		w.Counter("delivery_recipients_total", "Per-recipient delivery attempts, by result.", float64(n), "result", result)
	}

	w.Counter("duplicates_suppressed_total", "Deliveries skipped because the mailbox already had the message.",
		float64(d.Duplicates))
	for encrypted, n := range map[string]uint64{"yes": d.Encrypted, "no": d.Plaintext} {
		w.Counter("delivery_encrypted_total", "Recipients delivered to a server, by whether the connection was encrypted.",
			float64(n), "encrypted", encrypted)
	}
	w.Counter("delivery_uncertain_total",
		"Deliveries that received no reply after the end of data and may be duplicated.",
		float64(d.Uncertain))
	w.Counter("delivery_aborted_total", "Deliveries aborted because the member lost its lease.", float64(d.Aborted))
	w.Counter("dsn_total", "Delivery status notifications generated for failures, delays and successes.", float64(d.DSNs))

	all, late := q.Withdrawals()
	w.Counter("withdrawals_total", "Submissions deferred with a 4xx reply because the outcome was not known in time.", float64(all))
	w.Counter("withdrawals_late_total",
		"Submissions that were accepted despite a 4xx reply and may be duplicated.",
		float64(late))
}

// WriteApplicationMetrics writes the delivery results of the declared applications.
func WriteApplicationMetrics(w metric.Writer, applications map[string]deliver.ApplicationCounts) {
	for name, c := range applications {
		for result := mail.Delivered; result <= mail.Expired; result++ {
			w.Counter("application_recipients_total", "Per-recipient delivery attempts for a declared application, by result.",
				float64(c.Results[result]), "application", name, "result", result.String())
		}
	}
}

// WriteContentMetrics writes the metrics for message content: its storage in
// segment files, its replication, scrubbing (a background integrity check), and
// the refill, which fetches missing or corrupt content from other members.
func WriteContentMetrics(w metric.Writer, s content.Stats, r replica.Stats, repairer *repair.Repairer) {
	w.Counter("content_syncs_total", "Content segment syncs.", float64(s.Syncs))
	w.Counter("content_records_total", "Records written to content segments.", float64(s.Records))
	w.Counter("content_written_bytes_total", "Bytes written to content segments.", float64(s.Written))
	w.Counter("content_corrupt_regions_total", "Corrupt regions found in content segments.", float64(s.Corruptions))

	w.Counter("replica_sent_bytes_total", "Bytes of message content sent to other members.", float64(r.SentBytes))
	w.Counter("replica_received_bytes_total", "Bytes of message content received from other members.", float64(r.ReceivedBytes))
	w.Counter("replica_skipped_total", "Uploads that continued without a failed or slow member.",
		float64(r.Dropped))
	w.Counter("replica_pulls_total", "Content blobs fetched from other members.", float64(r.Pulls))
	for _, p := range r.Peers {
		w.Gauge("replica_queued_bytes", "Bytes of content queued for sending, by member.",
			float64(p.QueuedBytes), "member", p.ID.String())
	}

	sc := repairer.ScrubProgress()
	w.Gauge("scrub_bytes", "Bytes read by the current scrub (integrity check).", float64(sc.Bytes))
	w.Counter("scrub_passes_total", "Scrub passes over all stored data, including the current pass.", float64(sc.Pass))
	w.Counter("scrub_found_total", "Corrupt content blobs found by scrubbing since startup.", float64(sc.Damaged))

	f := repairer.Progress()
	w.Gauge("refill_missing_bytes", "Bytes of missing content that this member needs to fetch.", float64(f.MissingBytes))
	w.Gauge("refill_remaining_seconds", "Estimated time to fetch the missing content, or 0 if unknown.",
		f.RemainingTime.Std().Seconds())
	w.Gauge("refill_unavailable", "Missing content blobs that could not be fetched yet.", float64(f.Unavailable))
	w.Gauge("content_lost", "Messages whose content is missing from all members, capped at 50,000.", float64(repairer.CountLost()))
	w.Counter("refill_checked_total", "Messages checked for missing content.", float64(repairer.Checked()))
	w.Counter("refill_fetched_total", "Missing content blobs fetched from other members.", float64(f.Fetched))
	w.Counter("refill_fetched_bytes_total", "Bytes of missing content fetched from other members.", float64(f.FetchedBytes))
	w.Counter("content_corrupt_blobs_total", "Corrupt content blobs found on this member.", float64(f.Damaged))
	w.Counter("content_repaired_total", "Corrupt content blobs repaired from another member.", float64(f.Repaired))
}

// WriteMilterMetrics writes each milter's verdict counts, timing and connection state.
func WriteMilterMetrics(w metric.Writer, milters []*milter.Filter) {
	for _, f := range milters {
		s := f.State()
		for verdict, n := range s.Verdicts {
			w.Counter("milter_verdicts_total",
				"Milter verdicts. The verdict \"failed\" means that the milter was unreachable, timed out or sent an invalid "+
					"response.",
				float64(n), "milter", s.Name, "verdict", verdict)
		}
		w.Counter("milter_messages_total", "Messages checked by a milter.", float64(s.Messages), "milter", s.Name)
		w.Counter("milter_seconds_total", "Time spent waiting for a milter.", s.WaitTime.Seconds(), "milter", s.Name)
		w.Gauge("milter_unreachable", "1 if a milter is unreachable or failing.", metric.Bool(s.Unavailable), "milter", s.Name)
		w.Gauge("milter_connections", "Open connections to a milter.", float64(s.Open), "milter", s.Name)
	}
}
