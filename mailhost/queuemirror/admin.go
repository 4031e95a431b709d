package queuemirror

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"time"

	"mailraft/internal/await"
)

// This file implements an admin's requests: taking over or discarding the
// mirrored mail, and turning the mirror off.

// A TakeoverMode tells [Mirror.TakeOver] what to do with the copies of a server
// that has stopped updating them.
type TakeoverMode int

const (
	SendCurrent TakeoverMode = iota // send current copies; leave stale ones and return a StaleError
	// SendAll sends both current and stale copies.
	SendAll
	// HoldAll puts both current and stale copies in Postfix's hold queue.
	HoldAll
	// Discard deletes stale copies and sends nothing. It leaves current ones,
	// which may be all that's left of a dead server's queue.
	Discard
)

// TakeOver sends, holds or discards the other server's mirrored mail at an admin's
// request, and returns the number of messages affected. The count is also valid
// alongside a [StaleError].
//
// Sets that are still being updated are left alone, and it can take up to 10
// seconds to find out which those are. It's safe to call TakeOver again.
func (m *Mirror) TakeOver(ctx context.Context, mode TakeoverMode) (messages int, err error) {
	// A server that has only just failed still looks alive, so wait long enough
	// for it to reach silenceThreshold.
	var wait time.Duration
	err = m.withStore(func(st store) error {
		sets, err := st.listSets()
		for _, s := range sets {
			if s.messages > 0 {
				wait = max(wait, silenceThreshold-s.age())
			}
		}
		return err
	})
	if err != nil || !await.Sleep(ctx, wait) {
		return 0, errors.Join(err, ctx.Err())
	}

	var stale StaleError
	err = m.withStore(func(st store) error {
		if mode == HoldAll {
			if err := cmp.Or(st.replace(holdFile, nil), st.sync(".")); err != nil {
				return err
			}
		}

		sets, err := st.listSets()
		for _, s := range sets {
			switch {
			case s.messages == 0 || s.age() < silenceThreshold:
				// The set is empty, or its server is still running.
			case mode == Discard && s.isCurrent():
				// The admin only confirmed deleting stale copies.
			case mode == Discard:
				messages += s.messages
				err = errors.Join(err, st.remove(s.dir()), st.sync(copiesDir))
			case mode == SendAll || mode == HoldAll || s.isCurrent():
				messages += s.messages
				err = errors.Join(err, st.takeSet(s, "requested by an administrator"))
			default:
				stale = StaleError{Messages: stale.Messages + s.messages, Age: max(stale.Age, s.age())}
			}
		}

		if mode == Discard {
			return err
		}
		_, opErr := st.enqueueAll(ctx)
		return errors.Join(err, opErr)
	})
	if err == nil && stale.Messages > 0 {
		err = stale
	}
	return messages, err
}

// Remaining describes the mail that's left in the mirror.
type Remaining struct {
	Live     int       // messages whose server is still updating the mirror, and will send them itself
	Stranded int       // messages whose server has stopped doing so, including those in an unfinished takeover
	SendAt   time.Time // when the first stranded ones are due to be taken over, if their server stays down
}

// Remaining returns the mail that a [Discard] has left. It treats all sets as current.
func (m *Mirror) Remaining() (r Remaining, err error) {
	addStranded := func(messages int, sendAt time.Time) {
		if messages > 0 && (r.Stranded == 0 || sendAt.Before(r.SendAt)) {
			r.SendAt = sendAt
		}
		r.Stranded += messages
	}

	err = m.withStore(func(st store) error {
		sets, err := st.listSets()
		for _, s := range sets {
			if s.age() < silenceThreshold {
				r.Live += s.messages
				continue
			}
			addStranded(s.messages, s.upToDateAt.Add(cmp.Or(m.LostAfter, defaultLostAfter)))
		}

		taking, listErr := st.list(takingDir)
		for _, name := range taking {
			copies, opErr := st.listCopies(path.Join(takingDir, name))
			err = errors.Join(err, opErr)
			addStranded(len(copies), time.Now())
		}
		return errors.Join(err, listErr)
	})
	return r, err
}

// ErrStranded is returned by [Mirror.Retire] if this server may hold the last
// copies of some mail.
var ErrStranded = errors.New("this server holds mail mirrored from the other server's Postfix queue and cannot confirm that the other " +
	"server still has it")

// Retire deletes the copies on both servers when the mirror is turned off, so
// that they can't go stale. If we have copies that the other server may no
// longer have, because it's unreachable or has lost their spool, Retire keeps
// them and returns [ErrStranded]. Files that were moved aside are also kept.
//
// Retire must not be called while [Mirror.Run] is running.
func (m *Mirror) Retire(ctx context.Context) error {
	peer, err := m.leavePeer(ctx)
	if err != nil { // the other server will delete its copies when it next greets us
		m.Logger.Warn("cannot delete the queue mirror on the other server", "error", err)
	} else if err := m.deleteCopiesOfPeer(peer); err != nil {
		return err
	}

	return m.withStore(func(st store) error {
		if _, err := st.enqueueAll(ctx); err != nil {
			return err
		}

		// Any set that's still here may hold the last copies of its mail.
		sets, err := st.listSets()
		if err != nil {
			return err
		}
		if slices.ContainsFunc(sets, func(s set) bool { return s.messages > 0 }) {
			return ErrStranded
		}

		for _, s := range sets {
			err = errors.Join(err, st.remove(s.dir()))
		}
		return err
	})
}

// leavePeer asks the other server to delete its copies of our spool, and
// returns the ID and history of that server's spool.
func (m *Mirror) leavePeer(ctx context.Context) (peer Origin, err error) {
	own, err := m.localOrigin(ctx)
	if err != nil {
		return Origin{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	conn, err := m.Dial(ctx)
	if err != nil {
		return Origin{}, err
	}
	defer conn.Close()

	err = conn.Call(ctx, "Spool.Leave", own, &peer)
	return peer, err
}
