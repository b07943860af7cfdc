package command

import "context"

// Proposer appends an encoded command to the log, and returns the state machine's encoded result.
type Proposer interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
}

// Commit proposes c and decodes its result, which must be of type R. The caller checks the result's Status, because a
// rejection is no error. After an error the command may still be committed. The proposer's error is returned unchanged.
func Commit[R Result[R]](ctx context.Context, p Proposer, c Command) (R, error) {
	return CommitEncoded[R](ctx, p, Encode(c))
}

// CommitEncoded is Commit for a command that is already encoded, as events are, to save a copy.
func CommitEncoded[R Result[R]](ctx context.Context, p Proposer, command []byte) (r R, err error) {
	result, err := p.Propose(ctx, command)
	if err != nil {
		return r, err
	}
	return r.decode(result)
}

func (RequestResult) decode(b []byte) (RequestResult, error)   { return DecodeRequestResult(b) }
func (ChannelResult) decode(b []byte) (ChannelResult, error)   { return DecodeChannelResult(b) }
func (OutcomesResult) decode(b []byte) (OutcomesResult, error) { return DecodeOutcomesResult(b) }
func (LettersResult) decode(b []byte) (LettersResult, error)   { return DecodeLettersResult(b) }
func (PlainResult) decode(b []byte) (PlainResult, error)       { return DecodePlainResult(b) }
