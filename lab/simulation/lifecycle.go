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

// This file models the life of one message as clients observe it. The model is a
// single machine that executes one operation after another, each at some moment
// between its call and its return. An operation without a known result may happen
// at any later time, or never.

// op is an operation on the submission that has this Message-ID.
type op struct {
	kind  opKind
	field string
	by    mail.MemberID // submit: accepting member; takeOver: new owner
	n     int           // submit: number of recipients; settle: index of the recipient; takeOver: count of takeovers, from 1
}

type opKind int

const (
	submit   opKind = iota // returns a result
	withdraw               // returns a result
	takeOver
	settle  // the delivery to a recipient succeeds or fails
	discard // the shadow server discards its copy
	expire
	read // returns an observation
)

// result is the result of a submission.
type result struct {
	outcome outcome
	id      mail.ID // acked
}

// observation is the part of a message that a reader compares. It is zero if the
// message does not exist.
type observation struct {
	id        mail.ID
	owner     mail.MemberID // zero after all recipients are final
	takeovers int           // number of takeovers
	settled   uint64        // bit set of recipients that are delivered or failed
	discarded bool
}

// messageState is the state of one message.
type messageState struct {
	observation
	phase phase
	all   uint64 // settled when all recipients are final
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
			field := o.Input.(op).field
			i, ok := at[field]
			if !ok {
				i, at[field] = len(parts), len(parts)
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
		return l.submitted(o, output.(result))
	case withdraw:
		if l.phase == absent {
			l.phase = rejected
		}
		r := output.(result)
		isRefused := r.outcome == refused && l.phase == rejected
		isAcked := r.outcome == acked && l.phase >= present && r.id == l.id
		return r.outcome == unknown || isRefused || isAcked, l
	case takeOver:
		possible = l.phase == present && l.settled != l.all && l.takeovers == o.n-1
		l.takeovers, l.owner = o.n, o.by
		return possible, l
	case settle:
		if l.phase == present {
			l.settled |= 1 << o.n
		}
	case discard:
		l.discarded = l.discarded || l.phase == present && l.settled == l.all
	case expire:
		if l.phase == present && l.settled == l.all {
			l.phase = expired
		}
	case read:
		return l.seen() == output.(observation), l
	}
	return true, l
}

func (l messageState) submitted(o op, r result) (bool, messageState) {
	switch {
	case r.outcome == refused:
		possible := l.phase <= rejected
		l.phase = rejected
		return possible, l
	case l.phase != absent:
		return r.outcome == unknown, l
	}
	return true, messageState{phase: present, observation: observation{id: r.id, owner: o.by}, all: 1<<o.n - 1}
}

func (l messageState) seen() observation {
	if l.phase != present {
		return observation{}
	}
	if l.settled == l.all {
		l.owner = 0
	}
	return l.observation
}

// notLinearizable describes the first message whose history no order of operations
// explains. It returns "" if there is none.
func notLinearizable(history []porcupine.Operation) string {
	for _, part := range lifecycle.Partition(history) {
		if porcupine.CheckOperations(lifecycle, part) {
			continue
		}
		var b strings.Builder
		slices.SortStableFunc(part, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
		fmt.Fprintf(&b, "operations on %s are not linearizable:", part[0].Input.(op).field)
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
