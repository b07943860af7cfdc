package rescue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
)

// Opening the log moves its mark up to its end, so a dry run and the real run must not depend on the old mark.
func TestAMarkBelowTheEndOfTheLogHidesNoMissingEntries(t *testing.T) {
	r := recovering{replica: &replica.Replica{Doubt: &replica.Doubt{}}, cfg: Config{Mark: 15}, plan: &Recovery{LastIndex: 20, cut: 12}}
	doubt := r.doubted()
	require.Equal(t, []uint64{20, 8}, []uint64{doubt.Reached, doubt.Missing})
}
