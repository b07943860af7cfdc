package access

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// A field that equal forgets would let a caller reuse the grant of an earlier request.
func TestTheCacheOfGrantsComparesEveryField(t *testing.T) {
	others := []grant{
		{Actor: "a"}, {Token: "t"}, {Channel: "c"}, {Via: oidcToken}, {Claims: claims{"groups": {"g"}}}, {Expires: 1},
		{Need: NeedAny(Viewer)}, {Need: Need{Also: []Role{Viewer}}}, {Need: Need{Credential: true}}, {Need: Need{AnyChannel: true}},
	}
	require.Len(t, others, reflect.TypeFor[grant]().NumField()-1+reflect.TypeFor[Need]().NumField())
	for _, other := range others {
		require.False(t, other.equal(&grant{}), "%+v", other)
		require.True(t, other.equal(&other))
	}
	g, a := tokenActor(t, "viewer")
	require.NoError(t, admit(g, grantOf(t, g, a, NeedAny(Viewer), "c")))
	require.Error(t, admit(g, grantOf(t, g, a, NeedAny(Consumer), "c")))
}
