package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheNodesOwnSecretsAreReserved(t *testing.T) {
	c := Default()
	c.Cluster.GossipKeys, c.Auth.Tokens, c.TLS.Key = []string{"${env:A}", "${file:/b}"}, "${file:/tokens}", "/n1.key"
	require.ElementsMatch(t, []string{"${env:A}", "${file:/b}", "${file:/tokens}", "${file:/n1.key}"}, c.SecretPolicy().Reserved)
}

func TestSettingsThatExposeEverythingAreRejected(t *testing.T) {
	for _, setting := range []string{"secret_dirs: [/]", "secret_dirs: [/tmp]", "secret_dirs: [secrets]", `secret_env: ["*"]`} {
		_, err := Load(write(t, good+"emitters: {"+setting+"}\n"), nil, nil)
		require.ErrorContains(t, err, "emitters.secret_", setting)
	}
}
