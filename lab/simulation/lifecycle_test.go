package simulation

import (
	"testing"

	"mailraft/internal/mail"

	"github.com/anishathalye/porcupine"
)

// The model must accept valid histories and reject invalid ones.
func TestLifecycle(t *testing.T) {
	a, b := mail.NewID(1, 1, 0), mail.NewID(2, 2, 0)
	at := func(call, end int64, o op, output any) porcupine.Operation {
		return porcupine.Operation{Input: o, Output: output, Call: call, Return: end}
	}
	took := func(call, end int64, r result) porcupine.Operation {
		return at(call, end, op{kind: submit, by: 1, n: 2}, r)
	}
	saw := func(call, end int64, g observation) porcupine.Operation { return at(call, end, op{kind: read}, g) }
	inside := func(call int64, o op) porcupine.Operation { return at(call, never, o, result{}) }
	waits := observation{id: a, owner: 1}
	for _, c := range []struct {
		name string
		good bool
		ops  []porcupine.Operation
	}{
		{"accepted, seen, delivered, acknowledged, expired", true, []porcupine.Operation{
			took(1, 5, result{outcomeAcked, a}), saw(2, 3, observation{}), saw(6, 7, waits), inside(8, op{kind: settle}), inside(8, op{kind: settle, n: 1}),
			saw(9, 10, observation{id: a, owner: 1, settled: 1}), inside(1, op{kind: discard}), saw(11, 12, observation{id: a, settled: 3}),
			saw(13, 14, observation{id: a, settled: 3, discarded: true}), inside(1, op{kind: expire}), saw(15, 16, observation{})}},
		{"read before the client gets its reply", true, []porcupine.Operation{took(1, 5, result{outcomeAcked, a}), saw(2, 3, waits)}},
		{"accepted although the client got no reply", true, []porcupine.Operation{took(1, never, result{outcomeUnknown, a}), saw(2, 3, observation{}), saw(8, 9, waits)}},
		{"withdrawal after acceptance has no effect", true, []porcupine.Operation{took(1, 5, result{outcomeAcked, a}), at(6, 7, op{kind: withdraw}, result{outcomeAcked, a}), saw(8, 9, waits)}},
		{"taken over during a read", true, []porcupine.Operation{
			took(1, 5, result{outcomeAcked, a}), inside(1, op{kind: takeOver, by: 2, n: 1}), saw(6, 9, waits), saw(6, 8, observation{id: a, owner: 2, takeovers: 1})}},

		{"lost after it was acknowledged", false, []porcupine.Operation{took(1, 5, result{outcomeAcked, a}), saw(6, 7, observation{})}},
		{"accepted after the client got a refusal", false, []porcupine.Operation{took(1, 5, result{outcome: outcomeRejected}), saw(6, 7, waits)}},
		{"accepted after it was withdrawn", false, []porcupine.Operation{at(1, 2, op{kind: withdraw}, result{outcome: outcomeRejected}), took(3, 5, result{outcomeAcked, a})}},
		{"a retry creates a second message", false, []porcupine.Operation{took(1, 5, result{outcomeAcked, a}), at(6, 7, op{kind: withdraw}, result{outcomeAcked, b})}},
		{"owner changes back without a takeover", false, []porcupine.Operation{
			took(1, 5, result{outcomeAcked, a}), inside(1, op{kind: takeOver, by: 2, n: 1}), saw(6, 7, observation{id: a, owner: 2, takeovers: 1}), saw(8, 9, waits)}},
		{"reported as delivered before the mailbox server received it", false, []porcupine.Operation{
			took(1, 5, result{outcomeAcked, a}), saw(6, 7, observation{id: a, owner: 1, settled: 1}), inside(8, op{kind: settle})}},
		{"pending again after delivery", false, []porcupine.Operation{
			took(1, 5, result{outcomeAcked, a}), inside(2, op{kind: settle}), saw(6, 7, observation{id: a, owner: 1, settled: 1}), saw(8, 9, waits)}},
		{"discarded before all recipients are final", false, []porcupine.Operation{
			took(1, 5, result{outcomeAcked, a}), inside(1, op{kind: discard}), saw(6, 7, observation{id: a, owner: 1, discarded: true})}},
		{"expired while recipients are pending", false, []porcupine.Operation{took(1, 5, result{outcomeAcked, a}), inside(1, op{kind: expire}), saw(6, 7, observation{})}},
	} {
		if text := describeNonlinearizable(c.ops); (text == "") != c.good {
			t.Errorf("%s: %v: %s", c.name, !c.good, text)
		}
	}
}
