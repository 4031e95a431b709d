package queue

import (
	"slices"

	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Each application has its own lane in a destination's queue (see tables.Lane), so
// that one's newsletter doesn't delay another's password reset. The lanes are served
// round-robin. A lane only loses its turn when one of its jobs starts. Otherwise, if
// the deliverer refused every other job, the same lane could get all the refusals.

// laneOf returns the lane that j came from.
func laneOf(j *deliver.Job) tables.Lane {
	return tables.LaneOf(j.Destination.Key, j.Trace.Application, j.ResubmitRequest != 0)
}

// Started moves j's lane to the back, and counts j toward its application's rate.
// It implements deliver.Queue.
func (s *Schedule) Started(j *deliver.Job) {
	lane := laneOf(j)
	s.moveToBack(lane)
	if s.brakes.hasRate(lane) {
		s.brakes.limiters[lane.Application].ReserveN(s.brakes.now, 1)
	}
}

func (s *Schedule) moveToBack(lane tables.Lane) {
	lanes, b := s.turns[lane.Queue], s.backlogs[lane]
	if i := slices.Index(lanes, b); i >= 0 {
		s.turns[lane.Queue] = append(slices.Delete(lanes, i, i+1), b)
	}
}

// readyLanes returns a destination's lanes that may have a job now, in the order of
// their turns.
func (s *Schedule) readyLanes(q *dueQuery, key mail.QueueKey) (ready []*backlog) {
	for _, b := range s.turns[key] {
		if b.mayBeDue(q.now) && s.brakes.allowance(q.v, s.self, b.lane) > 0 {
			ready = append(ready, b)
		}
	}
	return ready
}

// serveLanes adds jobs from a destination's lanes until the query has limit jobs.
// Each lane first gets an equal part of the room, and then whatever is left.
func (s *Schedule) serveLanes(q *dueQuery, lanes []*backlog, to deliver.Destination, limit int) {
	clear(q.added)
	rounds := []int{limit}
	if len(lanes) > 1 {
		rounds = []int{max(1, (limit-len(q.jobs))/len(lanes)), limit}
	}

	for _, share := range rounds {
		// Even without room, the first lane is served so that its wait lists are pruned.
		for _, b := range lanes {
			before, wasScanning := len(q.jobs), q.busyMessages < maxBusyMessages
			room := min(share, s.brakes.allowance(q.v, s.self, b.lane))
			q.collectJobs(b, to, min(limit, before+room))
			s.brakes.reserve(q.v, s.self, b.lane, len(q.jobs)-before)

			if wasScanning && q.busyMessages >= maxBusyMessages {
				s.moveToBack(b.lane) // its scan could otherwise use up the next queries too
			}
			if q.mustStop(limit) {
				return
			}
		}
	}

	// These don't get a lane's turn, since anyone can trigger them.
	for _, b := range lanes {
		if len(b.waitLists[outsiderDSNs]) > 0 {
			q.serveWaitList(b, outsiderDSNs, to, limit)
		}
	}
}

// pruneLanes forgets a destination's empty lanes, and notes when the others have
// more mail due.
func (s *Schedule) pruneLanes(key mail.QueueKey, now mail.Time) {
	s.turns[key] = slices.DeleteFunc(s.turns[key], func(b *backlog) bool {
		if b.scanFrom > now {
			s.wakeAt = min(s.wakeAt, b.scanFrom)
		}
		isEmpty := b.scanFrom == never && len(b.waitLists) == 0
		if isEmpty {
			delete(s.backlogs, b.lane)
		}
		return isEmpty
	})
	if len(s.turns[key]) == 0 {
		delete(s.turns, key)
	}
}
