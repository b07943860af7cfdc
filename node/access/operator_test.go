package access

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheOperatorRoleFollowsItsPatterns(t *testing.T) {
	parse := func(text string) (rules []rule) {
		for _, item := range strings.Fields(text) {
			r, err := parseRule(item)
			require.NoError(t, err)
			rules = append(rules, r)
		}
		return rules
	}

	for _, c := range []struct{ allow, deny, want string }{
		{"operator", "", "view some growth payments cluster"},
		{"operator:*", "", "view some growth payments cluster"},
		{"operator:growth.*", "", "view some growth"},
		{"operator:growth.mail", "", "view some growth"},
		{"operator", "operator:payments", "view some growth"},
		{"operator:growth.*", "operator:growth.mail", "view some"},
		{"operator:growth.*", "operator", "view"},
		{"operator:growth.*", "viewer", "some growth"},
		{"admin consumer:*", "", "view"},
	} {
		var got []string
		try := func(name string, need Need, channel string) {
			if need.met(parse(c.allow), parse(c.deny), channel) {
				got = append(got, name)
			}
		}

		try("view", NeedAny(Viewer), "payments")
		try("some", Need{Any: []Role{Operator}, AnyChannel: true}, "")
		try("growth", NeedAny(Operator), "growth.mail")
		try("payments", NeedAny(Operator), "payments")
		try("cluster", NeedAny(Operator), "")
		require.Equal(t, c.want, strings.Join(got, " "), "%+v", c)
	}

	_, err := parseRule("operator:")
	require.Error(t, err, "an unset variable must not give the role for all channels")
}
