// Checks histories with porcupine, a linearizability checker in Go, to compare its verdicts with those of
// chaos/checkers. Reads a JSON array of histories, and prints one word for each: Ok, Illegal or Unknown.
//
// The models are written independently from etcd's guarantees. They try both outcomes of a call without a response,
// where chaos/checkers first looks for its value in later reads.
package main

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"sort"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const timeLimit = 20 * time.Second

type cell struct {
	Key      string `json:"key"`
	Value    string `json:"value"`
	Revision int64  `json:"revision"`
}

// A cell whose revision was never reported has the revision -(floor+1): it is higher than floor.
func (c cell) floor() int64 {
	if c.Revision < 0 {
		return -c.Revision - 1
	}
	return c.Revision
}

// shows reports whether a client that read `seen` can have read this cell.
func (c cell) shows(seen cell) bool {
	if c.Key != seen.Key || c.Value != seen.Value {
		return false
	}
	return c.Revision == seen.Revision || c.Revision < 0 && seen.Revision > c.floor()
}

// A call compares, then writes or deletes, then reports cells. Keys that do not exist are not reported.
type call struct {
	Called   int64            `json:"called"`
	Returned int64            `json:"returned"` // negative: it never did
	Group    string           `json:"group"`
	Expected map[string]int64 `json:"expected"`
	Writes   []cell           `json:"writes"`
	Deletes  []string         `json:"deletes"`
	Took     bool             `json:"took"`
	Revision int64            `json:"revision"`
	Before   *[]cell          `json:"before"` // what it saw before it wrote
	After    *[]cell          `json:"after"`  // and after that
}

// A state is a list of cells, sorted by key, as JSON: porcupine compares states often.
type state string

func encode(cells map[string]cell) state {
	sorted := make([]cell, 0, len(cells))
	for _, c := range cells {
		sorted = append(sorted, c)
	}
	sort.Slice(sorted, func(i, j int) bool { return sorted[i].Key < sorted[j].Key })
	text, err := json.Marshal(sorted)
	if err != nil {
		panic(err)
	}
	return state(text)
}

func decode(s state) map[string]cell {
	var list []cell
	if err := json.NewDecoder(strings.NewReader(string(s))).Decode(&list); err != nil {
		panic(err)
	}
	cells := map[string]cell{}
	for _, c := range list {
		cells[c.Key] = c
	}
	return cells
}

// learn checks what a call saw, and notes revisions that were not known before.
func learn(cells map[string]cell, seen *[]cell) bool {
	if seen == nil {
		return true
	}
	if len(*seen) != len(cells) {
		return false
	}
	for _, s := range *seen {
		if c, there := cells[s.Key]; !there || !c.shows(s) {
			return false
		}
		cells[s.Key] = s
	}
	return true
}

// fits reports whether the comparisons hold. Clients expect only revisions that a response has shown them, so a revision
// that was never reported fits none.
func fits(cells map[string]cell, expected map[string]int64) bool {
	for key, revision := range expected {
		if cells[key].Revision != revision {
			return false
		}
	}
	return true
}

func write(cells map[string]cell, c call, revision int64) {
	for _, w := range c.Writes {
		cells[w.Key] = cell{w.Key, w.Value, revision}
	}
	for _, key := range c.Deletes {
		delete(cells, key)
	}
}

func highest(cells map[string]cell) int64 {
	most := int64(0)
	for _, c := range cells {
		most = max(most, c.floor())
	}
	return most
}

func step(before, input, _ any) []any {
	c := input.(call)
	cells := decode(before.(state))
	if c.Returned < 0 {
		if !fits(cells, c.Expected) {
			return []any{before}
		}
		write(cells, c, -highest(cells)-1)
		return []any{before, encode(cells)}
	}
	if !learn(cells, c.Before) || fits(cells, c.Expected) != c.Took {
		return nil
	}
	if c.Took && len(c.Writes) > 0 && highest(cells) >= c.Revision {
		return nil
	}
	if c.Took {
		write(cells, c, c.Revision)
	}
	if !learn(cells, c.After) {
		return nil
	}
	return []any{encode(cells)}
}

func verify(history []call) porcupine.CheckResult {
	groups := map[string][]porcupine.Operation{}
	for number, c := range history {
		returned := c.Returned
		if returned < 0 {
			returned = math.MaxInt64
		}
		operation := porcupine.Operation{ClientId: number, Input: c, Call: c.Called, Return: returned}
		groups[c.Group] = append(groups[c.Group], operation)
	}
	model := porcupine.NondeterministicModel{
		Init: func() []any { return []any{encode(nil)} },
		Step: step,
	}
	worst := porcupine.CheckResult(porcupine.Ok)
	for _, operations := range groups {
		switch porcupine.CheckOperationsTimeout(model.ToModel(), operations, timeLimit) {
		case porcupine.Illegal:
			return porcupine.Illegal
		case porcupine.Unknown:
			worst = porcupine.Unknown
		}
	}
	return worst
}

func main() {
	var histories [][]call
	if err := json.NewDecoder(os.Stdin).Decode(&histories); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	for _, history := range histories {
		fmt.Println(verify(history))
	}
}
