package simulation

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"

	"github.com/anishathalye/porcupine"
)

// This file defines the sequential model of a message's lifecycle, which the
// Porcupine linearizability checker compares with the recorded history. In the
// model, operations run one at a time, each at some instant between its call
// and its return. An operation with an unknown outcome may take effect at any
// later time, or never.

// op is an operation on one submission, identified by its Message-ID.
type op struct {
	kind      opKind
	messageID string
	by        mail.MemberID // submit: the accepting member; takeOver: the new owner
	n         int           // submit: recipient count; settle: recipient index; takeOver: sequence number, starting at 1
}

type opKind int

const (
	submit   opKind = iota // returns a result
	withdraw               // returns a result
	takeOver
	settle  // delivery to one recipient succeeds or fails permanently
	discard // the shadow server discards its copy
	expire
	read // returns an observation
)

// result is the output of a submit or withdraw operation.
type result struct {
	outcome outcome
	id      mail.ID // queue ID; set if acknowledged
}

// observation is the output of a read: the parts of a message that the model
// tracks. It is zero if the message doesn't exist.
type observation struct {
	id        mail.ID
	owner     mail.MemberID // zero once all recipients are settled
	takeovers int
	settled   uint64 // bitmask of recipients that have been delivered or have failed
	discarded bool
}

// messageState is the model's state for one message.
type messageState struct {
	observation
	phase      phase
	allSettled uint64 // value of settled once every recipient is settled
}

type phase int

const (
	absent phase = iota
	rejected
	present
	expired
)

const never = math.MaxInt64

var lifecycle = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		var parts [][]porcupine.Operation
		at := map[string]int{}
		for _, o := range history {
			messageID := o.Input.(op).messageID
			i, ok := at[messageID]
			if !ok {
				i, at[messageID] = len(parts), len(parts)
				parts = append(parts, nil)
			}
			parts[i] = append(parts[i], o)
		}
		return parts
	},
	Init: func() any { return messageState{} },
	Step: func(state, input, output any) (bool, any) {
		return state.(messageState).step(input.(op), output)
	},
	DescribeOperation: func(input, output any) string {
		o := input.(op)
		text := [...]string{"submit", "withdraw", "take over", "settle", "discard", "expire", "read"}[o.kind]
		switch r := output.(type) {
		case observation:
			return fmt.Sprintf("%s: %v, owner %v after %d takeovers, settled %b, discarded %v",
				text, r.id, r.owner, r.takeovers, r.settled, r.discarded)
		case result:
			return fmt.Sprintf("%s (%v, %d): %s %v", text, o.by, o.n, [...]string{"unknown", "yes", "no"}[r.outcome], r.id)
		}
		return text
	},
}

func (l messageState) step(o op, output any) (possible bool, after messageState) {
	switch o.kind {
	case submit:
		return l.stepSubmit(o, output.(result))
	case withdraw:
		if l.phase == absent {
			l.phase = rejected
		}
		r := output.(result)
		isRejected := r.outcome == outcomeRejected && l.phase == rejected
		isAcked := r.outcome == outcomeAcked && l.phase >= present && r.id == l.id
		return r.outcome == outcomeUnknown || isRejected || isAcked, l
	case takeOver:
		possible = l.phase == present && l.settled != l.allSettled && l.takeovers == o.n-1
		l.takeovers, l.owner = o.n, o.by
		return possible, l
	case settle:
		if l.phase == present {
			l.settled |= 1 << o.n
		}
	case discard:
		l.discarded = l.discarded || l.phase == present && l.settled == l.allSettled
	case expire:
		if l.phase == present && l.settled == l.allSettled {
			l.phase = expired
		}
	case read:
		return l.observe() == output.(observation), l
	}
	return true, l
}

func (l messageState) stepSubmit(o op, r result) (bool, messageState) {
	switch {
	case r.outcome == outcomeRejected:
		possible := l.phase <= rejected
		l.phase = rejected
		return possible, l
	case l.phase != absent:
		return r.outcome == outcomeUnknown, l
	}
	return true, messageState{phase: present, observation: observation{id: r.id, owner: o.by}, allSettled: 1<<o.n - 1}
}

func (l messageState) observe() observation {
	if l.phase != present {
		return observation{}
	}
	if l.settled == l.allSettled {
		l.owner = 0
	}
	return l.observation
}

// describeNonlinearizable finds the first message whose history isn't
// linearizable and returns a listing of its operations. It returns "" if there
// isn't one.
func describeNonlinearizable(history []porcupine.Operation) string {
	for _, part := range lifecycle.Partition(history) {
		if porcupine.CheckOperations(lifecycle, part) {
			continue
		}
		var b strings.Builder
		slices.SortStableFunc(part, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
		fmt.Fprintf(&b, "operations on %s are not linearizable:", part[0].Input.(op).messageID)
		for _, o := range part {
			end := time.Duration(o.Return).String()
			if o.Return == never {
				end = "…"
			}
			fmt.Fprintf(&b, "\n\t%v to %s: %s", time.Duration(o.Call), end, lifecycle.DescribeOperation(o.Input, o.Output))
		}
		return b.String()
	}
	return ""
}
