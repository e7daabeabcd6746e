// Package robustness lets the validators of etcd's own robustness tests judge what clients see through relays.
//
// The validators expect that each entry of the members' logs is a client's request. This file adapts the logs and the
// clients' reports to a relay, and has every exception. planted_test.go shows that the validators still find defects.
package robustness

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"conformance/relaytest"
)

const slotPrefix = "etcd-operator/relay/"

// change is an entry of the log that changed etcd's state.
type change struct {
	request  model.EtcdRequest
	revision int64
}

// validate returns the first objection of etcd's validators.
func (h history) validate(t *testing.T) error {
	changes := h.changes(t)
	var persisted []model.EtcdRequest
	for _, change := range changes {
		persisted = append(persisted, change.request)
	}
	adapted := h.excuseCompactions(t).resolveFailedWrites(changes).addRelaysWrites(changes)
	// Exception: a write and its receipt are two events with one revision.
	config := validate.Config{ExpectRevisionUnique: false}
	logger := zaptest.NewLogger(t, zaptest.Level(zap.ErrorLevel))
	result := validate.ValidateAndReturnVisualize(logger, config, adapted.reports, persisted, 5*time.Minute)
	if result.Linearization.Status == validate.Failure {
		return fmt.Errorf("%w, first at %s", result.Error(), adapted.firstUnexplained(result.Linearization))
	}
	if result.Error() == nil && (result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success) {
		return errors.New("a validator was skipped")
	}
	return result.Error()
}

// changes replays the log on etcd's model.
//
// Exception: the entries that changed nothing are left out. The validators assume that a request is in the log once, and
// before its response. An attempt that a settle has fenced, or a repeated compaction, can arrive at any later time.
func (h history) changes(t *testing.T) (changes []change) {
	state, err := model.NewReplay(h.log).StateForRevision(1)
	relaytest.Must(t, err)
	for _, request := range h.log {
		next, _ := state.Step(request)
		if !next.Equal(state) {
			changes = append(changes, change{request, next.Revision})
		}
		state = next
	}
	return changes
}

// addRelaysWrites returns the history with one more client, which makes the relays' own writes.
//
// Exception: a claim and a settle take a revision, and etcd's model accepts no revision without a request. Only a
// transaction that touches nothing but slots is entered, so each other revision still needs a client's request.
func (h history) addRelaysWrites(changes []change) history {
	relays := report.ClientReport{ClientID: math.MaxInt32}
	var stream int
	for _, operation := range h.operations() {
		stream = max(stream, operation.ClientId)
	}
	for _, change := range changes {
		if !touchesOnlySlots(change.request) {
			continue
		}
		stream++
		// Without the comparison, because the clients' reports lack the receipts that it refers to.
		write := &model.TxnRequest{OperationsOnSuccess: change.request.Txn.OperationsOnSuccess[:1]}
		relays.KeyValue = append(relays.KeyValue, porcupine.Operation{
			ClientId: stream,
			Input:    model.EtcdRequest{Type: model.Txn, Txn: write},
			Output:   model.MaybeEtcdResponse{Persisted: true, PersistedRevision: change.revision},
			Call:     1,
			Return:   math.MaxInt64,
		})
	}
	return history{append(slices.Clone(h.reports), relays), h.log}
}

func touchesOnlySlots(request model.EtcdRequest) bool {
	return request.Type == model.Txn && len(withoutSlots(request.Txn.AllOperations())) == 0
}

func withoutSlots(operations []model.EtcdOperation) []model.EtcdOperation {
	return slices.DeleteFunc(slices.Clone(operations), func(operation model.EtcdOperation) bool {
		return strings.HasPrefix(operation.Put.Key, slotPrefix) || strings.HasPrefix(operation.Range.Start, slotPrefix)
	})
}

// resolveFailedWrites gives each failed write the revision at which the log has it, or leaves the write out.
//
// The validators do so only for a write that no other resembles. They try the others at every position, which does not
// end after many faults. A write gets at most one revision, so the second of a doubled write stays unexplained.
func (h history) resolveFailedWrites(changes []change) history {
	unacknowledged := map[string][]int64{}
	previous := int64(1)
	for _, change := range changes {
		if change.revision > previous {
			write := describeWrite(change.request)
			unacknowledged[write] = append(unacknowledged[write], change.revision)
		}
		previous = change.revision
	}
	var failed []porcupine.Operation
	for _, operation := range h.operations() {
		write := describeWrite(requestOf(operation))
		switch {
		case write == "":
		case hasFailed(operation):
			failed = append(failed, operation)
		case hasWritten(operation):
			isAcknowledged := func(revision int64) bool { return revision == responseOf(operation).Revision }
			unacknowledged[write] = slices.DeleteFunc(unacknowledged[write], isAcknowledged)
		}
	}
	// Of equal writes, the earlier call fits the earlier revision.
	slices.SortFunc(failed, func(left, right porcupine.Operation) int { return cmp.Compare(left.Call, right.Call) })
	applied := map[operationID]int64{}
	for _, operation := range failed {
		write := describeWrite(requestOf(operation))
		if revisions := unacknowledged[write]; len(revisions) > 0 {
			applied[idOf(operation)] = revisions[0]
			unacknowledged[write] = revisions[1:]
		}
	}
	return h.rewrite(func(operation *porcupine.Operation) (keep bool) {
		if revision, isApplied := applied[idOf(*operation)]; isApplied {
			operation.Output = model.MaybeEtcdResponse{Persisted: true, PersistedRevision: revision}
			operation.Return = math.MaxInt64
		}
		return !hasFailed(*operation) || describeWrite(requestOf(*operation)) == ""
	})
}

// describeWrite is the same for a client's write and for its attempt in the log. It is empty for a request that takes no revision.
func describeWrite(request model.EtcdRequest) string {
	switch request.Type {
	case model.Txn:
		conditions := slices.DeleteFunc(slices.Clone(request.Txn.Conditions), func(condition model.EtcdCondition) bool {
			return strings.HasPrefix(condition.Key, slotPrefix)
		})
		return fmt.Sprint(conditions, withoutSlots(request.Txn.OperationsOnSuccess))
	case model.LeaseRevoke:
		return fmt.Sprint(*request.LeaseRevoke)
	default:
		return ""
	}
}

// hasWritten is false for a write whose comparison failed, and for a delete that found nothing.
func hasWritten(operation porcupine.Operation) bool {
	response := responseOf(operation).Txn
	if response == nil {
		return true
	}
	writes := requestOf(operation).Txn.OperationsOnSuccess
	isDelete := len(writes) == 1 && writes[0].Type == model.DeleteOperation
	return !response.Failure && (!isDelete || response.Results[0].Deleted > 0)
}

// excuseCompactions replaces the success of a compaction that had nothing to do by etcd's error. Only one client compacts.
//
// Exception: after a try in doubt, the relay takes "has been compacted" for the work of that try. The model still checks
// that the revision had been compacted.
func (h history) excuseCompactions(t *testing.T) history {
	compacted := int64(-1)
	return h.rewrite(func(operation *porcupine.Operation) (keep bool) {
		if responseOf(*operation).Compact == nil {
			return true
		}
		revision := requestOf(*operation).Compact.Revision
		if revision <= compacted {
			t.Logf("exception: the compaction of %d succeeded after that of %d", revision, compacted)
			operation.Output = model.MaybeEtcdResponse{ClientError: mvcc.ErrCompacted.Error()}
		}
		compacted = max(compacted, revision)
		return true
	})
}
