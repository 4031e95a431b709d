package scheduler

import (
	"context"

	"mailraft/mailhost/replication"
)

// An administrator's command waits until the next job of its mailbox has carried out its order.

// submitOrder waits until a job has carried out an order. If ctx ends first, it withdraws the order, which would otherwise
// decide about the next damage too.
func (p *Pair) submitOrder(ctx context.Context, o Order) (Answer, error) {
	// An administrator can interrupt the command and give another one while a job still works on the first. So each order has its
	// own channel.
	answered := make(chan replication.Answer, 1)
	pending := &replication.Order{Action: o.Action}
	pending.Reply = func(a replication.Answer) {
		if p.orders.CompareAndDelete(o.User, pending) {
			answered <- a
		}
	}

	if _, isTaken := p.orders.LoadOrStore(o.User, pending); isTaken {
		return Answer{Answer: replication.Answer{Failure: "another command is in progress for this mailbox; " +
			"try again when it finishes"}}, nil
	}
	defer p.orders.CompareAndDelete(o.User, pending)

	select {
	case a := <-answered:
		return Answer{Answer: a}, nil
	case <-ctx.Done():
		return Answer{}, ctx.Err()
	}
}

// findOrder returns the order about a user that has no answer yet, or nil.
func (p *Pair) findOrder(user string) *replication.Order {
	value, _ := p.orders.Load(user)
	pending, _ := value.(*replication.Order)
	return pending
}
