package boundary

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"

	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/datadir"
)

// A new member or API client has no certificate yet. It proves its right to join with a token that an
// administrator has created, and sends a certificate request. This file creates the tokens and answers the requests.

// ServeJoins answers requests to join until the listener is closed.
func (auth *Authority) ServeJoins(ctx context.Context, l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		auth.Spawn(func() {
			defer conn.Close()
			from := conn.RemoteAddr().String()
			enroll.Serve(conn, func(r enroll.Request) enroll.Response { return auth.answerJoin(ctx, from, r) })
		})
	}
}

func (auth *Authority) answerJoin(ctx context.Context, from string, r enroll.Request) enroll.Response {
	r.Member.JoinedFrom = from
	admit, name := auth.admitMember, r.Member.Name
	if r.Client != "" {
		admit, name = auth.admitClient, r.Client
	}
	ctx, cancel := context.WithTimeout(ctx, enroll.Time)
	defer cancel()
	a, err := admit(ctx, r)
	if err != nil {
		auth.Logger.Warn("join request rejected", "name", name, "from", from, "error", err)
		return enroll.Response{Error: err.Error()}
	}
	return a
}

// admitMember adds a member to the boundary, and signs its certificate. The
// certificate is made first, because the new row in the state contains its serial
// number. It is sent only if the state machine accepts the token.
func (auth *Authority) admitMember(ctx context.Context, req enroll.Request) (enroll.Response, error) {
	b, at := auth.boundaryAt()
	if req.Member.ID == 0 || req.Member.Name == "" || req.Member.Addr == "" {
		return enroll.Response{}, errors.New("join request is missing the member's ID, name or address")
	}
	if b.Format > max(req.Format, 1) { // the new member could not read the log entries that are in use
		return enroll.Response{}, datadir.ErrTooOld
	}

	who := pki.Identity{Role: pki.RoleMember, Member: req.Member.ID, Name: req.Member.Name}
	cert, issued, err := auth.issue(&b, req.CSR, who, auth.certTime())
	if err != nil {
		return enroll.Response{}, err
	}
	req.Member.Serial, req.Member.Key = issued.Serial, issued.Key

	response := newJoinResponse(&b, at, cert)
	if _, response.Secret, err = auth.openCA(&b); err != nil {
		return enroll.Response{}, err
	}
	if req.Member.NewSecret, err = auth.shareNewSecret(&b, issued.Key); err != nil {
		return enroll.Response{}, err
	}

	token, err := pki.ParseToken(req.Token)
	if err != nil {
		return enroll.Response{}, err
	}
	add := command.MemberAdd{Member: req.Member, Token: token.Hash()}
	if err := auth.propose(ctx, command.KindMemberAdd, add); err != nil {
		return enroll.Response{}, err
	}

	// The token decides whether the member is a witness, and only the state knows the token.
	added := auth.State.Settings().Member(req.Member.ID)
	response.Witness = added != nil && added.Witness
	auth.Logger.Info("member joined", "member", req.Member.Name, "address", req.Member.Addr)
	return response, nil
}

// shareNewSecret encrypts the secret of the new CA for a member that joins during a rotation. It returns nil at other times.
func (auth *Authority) shareNewSecret(b *tables.Boundary, key string) ([]byte, error) {
	if b.Rotation == nil {
		return nil, nil
	}
	secret, err := auth.openNewSecret()
	if err != nil {
		return nil, err
	}
	return pki.SealSecret(secret, key)
}

// newJoinResponse returns what every new member and client receives. b is the boundary at the log index at.
// While the certificate authority (CA) is being replaced, the host gets both the old and the new one.
func newJoinResponse(b *tables.Boundary, at uint64, cert []byte) enroll.Response {
	r := enroll.Response{Boundary: b.Boundary, Cert: cert, CA: b.CA, Index: at}
	if b.Rotation != nil {
		r.OtherCA = b.Rotation.CA
	}
	return r
}

// admitClient signs the certificate of an API client. The certificate is sent only if the
// state machine accepts the token.
func (auth *Authority) admitClient(ctx context.Context, req enroll.Request) (enroll.Response, error) {
	token, err := pki.ParseToken(req.Token)
	if err != nil {
		return enroll.Response{}, err
	}

	b, at := auth.boundaryAt()
	cert, issued, err := auth.issue(&b, req.CSR, pki.Identity{Role: pki.RoleClient, Name: req.Client}, auth.certTime())
	if err != nil {
		return enroll.Response{}, err
	}

	err = auth.propose(ctx, command.KindPeer, command.PeerChange{
		Op:        ops.Join,
		Name:      req.Client,
		Serial:    issued.Serial,
		Key:       issued.Key,
		Token:     token.Hash(),
		SigningCA: pki.Pin(b.CA),
	})
	if err != nil {
		return enroll.Response{}, err
	}

	auth.Logger.Info("client joined", "name", req.Client)
	return newJoinResponse(&b, at, cert), nil
}

// propose proposes a command, and waits until this member has applied it. A refusal is returned as an error.
func (auth *Authority) propose(ctx context.Context, kind command.Kind, c any) error {
	a, err := auth.Proposer.Propose(ctx, kind, c)
	if err != nil {
		return err
	}
	if a.Refused != nil {
		return errors.New(a.Refused.Text)
	}
	// The peer connects with its new certificate at once, perhaps to this member.
	return auth.Proposer.WaitApplied(ctx, a.Index)
}

// NewToken creates a token with which a host can join, and the command that records its
// hash. The token itself is stored nowhere. If Replace is not empty, the new member takes the
// place of the member with that name.
func (auth *Authority) NewToken(ctx context.Context, o api.TokenOrder) (text string, c command.TokenAdd, err error) {
	b, now, err := auth.waitForCA(ctx)
	if err != nil {
		return "", c, err
	}
	token, err := pki.NewToken(pki.Pin(b.CA), rand.Reader)
	if err != nil {
		return "", c, err
	}

	v := auth.State.View()
	replaced, _ := v.MemberNamed(o.Replace)
	v.Close()
	token.Witness = o.Witness || replaced.Witness

	return token.String(), command.TokenAdd{
		Hash:    token.Hash(),
		Role:    o.Role,
		Until:   now.Add(o.Lifetime.Std()),
		Uses:    o.Uses,
		Replace: o.Replace,
		By:      o.By,
		Reason:  o.Reason,
		Shard:   tables.ShardNumbered(max(o.Shard, 1)),
		Witness: o.Witness,
	}, nil
}

// waitForCA returns the boundary and the state machine time once the boundary has a
// CA. The first member may have been started only a moment ago.
func (auth *Authority) waitForCA(ctx context.Context) (tables.Boundary, mail.Time, error) {
	ctx, cancel := auth.Proposer.WithCommitTimeout(ctx)
	defer cancel()
	for {
		changed := auth.State.Changed()
		v := auth.State.View()
		b, _ := v.Boundary()
		now := v.Applied().Time
		v.Close()
		if b.CA != nil {
			return b, now, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return b, now, fmt.Errorf("the cluster has no CA yet: %w", cluster.ErrNoQuorum)
		}
	}
}
