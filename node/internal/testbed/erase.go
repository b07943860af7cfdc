package testbed

import (
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
)

// EraseInLog replaces the events of an entry with placeholders, behind the back of the state machine. The entry must hold
// one request, and the Bed must come from New.
func (b *Bed) EraseInLog(index uint64) {
	log := b.Log.(*MemLog)
	log.mu.Lock()
	defer log.mu.Unlock()

	entry := log.logs[index]
	frame, err := command.DecodeEntry(entry.Data)
	require.NoError(b.T, err)
	decoded, err := command.Decode(frame.Commands[0])
	require.NoError(b.T, err)
	request, err := event.DecodeRequest(decoded.(command.Request).Body)
	require.NoError(b.T, err)

	var placeholders event.Joiner
	for range request.Len() {
		placeholders.AddErased()
	}

	erased := command.Request{Body: placeholders.Encode(request.Header().ChannelIndex)}
	entry.Data = command.AppendEntry(nil, frame.Stamp, [][]byte{command.Encode(erased)})
	log.logs[index] = entry
}
