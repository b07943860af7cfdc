package unauthenticated

import (
	"context"
	"sync"
	"time"
)

// These are the prices of a connection's work, in CPU time. Each is an estimate for the worst case.
const (
	// Handshake is the price of a TLS handshake, and of the check of a token's signature.
	Handshake = time.Millisecond

	connection = 100 * time.Microsecond
	request    = 100 * time.Microsecond
	read       = 10 * time.Microsecond
	perByte    = 32 * time.Nanosecond // of a header with many fields

	// perPunctuation is the price of a separator or an escape in the request's head. The price of a request already
	// includes usualPunctuation of them.
	perPunctuation   = 500 * time.Nanosecond
	usualPunctuation = 384

	// advance is paid with the first turn of a connection, so that a usual request needs no second turn.
	advance = request + 8*read + 16<<10*perByte

	// maxTurn is the most that is paid in one turn, which keeps turns similar in size. A larger price takes several turns.
	maxTurn = 2 * time.Millisecond
)

// recordHandshake is the first byte of every TLS connection.
const recordHandshake = 0x16

// Account pays for the work of one connection. It is safe for concurrent use. After an error, the caller must close the
// connection.
type Account struct {
	budget  *Budget
	address string
	closed  context.Context
	close   context.CancelFunc

	mu struct {
		sync.Mutex
		opened        bool          // the connection has had its first turn
		authenticated bool          // the latest request has proved a credential
		paid          time.Duration // for the current request
		balance       time.Duration // paid, but not spent yet
	}
}

// Open returns the account of a new connection. address comes from Address. The caller must call Close.
func (b *Budget) Open(address string) *Account {
	a := &Account{budget: b, address: address}
	a.closed, a.close = context.WithCancel(context.Background())
	return a
}

// Close ends all waits, and refunds the unspent balance.
func (a *Account) Close() {
	a.close()
	a.End()
}

// Received pays for bytes that the connection has read but not yet processed. p must not be empty. Bytes are free from the
// moment a request is authenticated until the next request begins.
func (a *Account) Received(p []byte) error {
	price := read + time.Duration(len(p))*perByte

	a.mu.Lock()
	opened, authenticated := a.mu.opened, a.mu.authenticated
	a.mu.opened = true
	a.mu.Unlock()

	switch {
	case authenticated:
		return nil
	case opened:
		return a.spend(price)
	}

	// The first read also pays for opening the connection, and for its TLS handshake if it has one.
	opening := connection
	if p[0] == recordHandshake {
		opening += Handshake
	}
	if err := a.budget.take(a.closed, a.address, true, opening+advance); err != nil {
		return err
	}

	a.deposit(opening + advance)
	return a.spend(opening + price)
}

// Begin pays for the start of a request. This is free after an authenticated request, unless the client has pipelined the
// new one. A connection with pipelined requests never waits for the network, and a few hundred such connections would delay
// Raft's heartbeats, so MarkAuthenticated does not refund that price.
func (a *Account) Begin(pipelined bool) error {
	a.mu.Lock()
	authenticated := a.mu.authenticated
	a.mu.authenticated = false
	a.mu.Unlock()

	switch {
	case pipelined:
		defer a.End()
	case authenticated:
		return nil
	}
	return a.spend(request)
}

// Parse pays for parsing the lists and escapes in the head of a request, after Begin. punctuation is the number of its bytes
// that are neither letters nor digits. A usual request costs nothing, and so does not wait.
func (a *Account) Parse(punctuation int) error {
	if punctuation <= usualPunctuation {
		return nil
	}
	return a.spend(time.Duration(punctuation-usualPunctuation) * perPunctuation)
}

// End makes the payments so far final and refunds the unspent balance, so that the next request needs a turn of its own.
// Otherwise hundreds of connections that wake together could each serve several requests at once.
func (a *Account) End() {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.mu.balance > 0 {
		a.budget.book(-a.mu.balance)
	}
	a.budget.charged.Add(int64(max(0, a.mu.paid-max(0, a.mu.balance))))
	a.mu.paid = 0

	// Keep a negative balance, which belongs to a read that is still waiting for its turn.
	a.mu.balance = min(0, a.mu.balance)
}

// spend pays price from the balance, and waits for as many turns as it takes to cover the rest.
func (a *Account) spend(price time.Duration) error {
	a.mu.Lock()
	due := price - max(0, a.mu.balance)
	a.mu.balance -= price
	a.mu.Unlock()

	for ; due > 0; due -= maxTurn {
		turn := min(due, maxTurn)
		if err := a.budget.take(a.closed, a.address, false, turn); err != nil {
			return err
		}
		a.deposit(turn)
	}
	return nil
}

func (a *Account) deposit(amount time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.paid += amount
	a.mu.balance += amount
}

type accountKey struct{}

// With returns the context for a request on the account's connection.
func With(ctx context.Context, a *Account) context.Context {
	return context.WithValue(ctx, accountKey{}, a)
}

// Spend pays in advance for expensive work of a request, unless the request has proved a credential.
func Spend(ctx context.Context, price time.Duration) error {
	a, ok := ctx.Value(accountKey{}).(*Account)
	if !ok {
		return nil
	}

	a.mu.Lock()
	authenticated := a.mu.authenticated
	a.mu.Unlock()
	if authenticated {
		return nil
	}

	return a.spend(price)
}

// Dismiss ends all waits of the request's connection, now and later. The connection is then of no further use.
func Dismiss(ctx context.Context) {
	if a, ok := ctx.Value(accountKey{}).(*Account); ok {
		a.close()
	}
}

// MarkAuthenticated records that the request has a valid credential, and refunds its payments.
func MarkAuthenticated(ctx context.Context) {
	a, ok := ctx.Value(accountKey{}).(*Account)
	if !ok {
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.paid > 0 {
		a.budget.book(-a.mu.paid)
		a.budget.proven.addresses.Add(a.address, struct{}{})
	}

	a.mu.authenticated = true
	a.mu.paid = 0
	a.mu.balance = 0
}
