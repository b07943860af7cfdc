package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnInboundKeyFromTheBodyStaysBehindATransform(t *testing.T) {
	withKey := func(key Selector) *Channel {
		return &Channel{Name: "shop", Inbound: &Inbound{Key: key}, Emitters: []Emitter{{Name: "partner", Transform: `{"n": data.n}`}}}
	}

	created := withKey(Selector{Field: "/mail"})
	created.DefaultKeys(&Channel{})
	require.Equal(t, KeysHashed, created.Emitters[0].Keys)
	require.Empty(t, BypassesAmong([]*Channel{created}))

	stored := BypassesAmong([]*Channel{withKey(Selector{Field: "/mail"})})
	require.Len(t, stored, 1, "an existing emitter with plain keys is reported")
	require.NotEqual(t, stored, BypassesAmong([]*Channel{withKey(Selector{Field: "/phone"})}), "another field is a new bypass")

	fromHeader := withKey(Selector{Header: "X-Shop"})
	fromHeader.DefaultKeys(&Channel{})
	require.Empty(t, fromHeader.Emitters[0].Keys, "a transform hides only data")
	require.Empty(t, BypassesAmong([]*Channel{fromHeader}))
}
