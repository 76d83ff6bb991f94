package main

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	prefix      = "/registry/pods/"
	namespaces  = 200
	objectBytes = 10_000
	bodyBytes   = objectBytes - crc32.Size
	wordShare   = 0.82 // of the fields; the others are unique ids and times
	fixedShare  = 0.9  // of the fields; an update changes the others
)

// The vocabulary and the shares are those of bench/pods.py.
var words = []string{
	"app.kubernetes.io/name", "kube-api-access", "RollingUpdate", "status.podIP", "f:metadata", "f:ownerReferences",
	"f:containers", "f:terminationMessagePath", "/dev/termination-log", "File", "IfNotPresent", "Always",
	"ClusterFirst", "default-scheduler", "node.kubernetes.io/not-ready", "NoExecute", "ContainersReady",
	"PodScheduled", "Initialized", "Ready", "True", "kubelet", "kube-controller-manager", "Update", "FieldsV1",
	"v1", "BestEffort", "registry.example/team/app",
}

// objectKey puts successive numbers into different namespaces, so that writes are not in key order.
func objectKey(number int) string {
	return fmt.Sprintf("%sns-%03d/app-%08d", prefix, number%namespaces, number)
}

func sortedKeys() []string {
	keys := make([]string, *objects)
	for number := range keys {
		keys[number] = objectKey(number)
	}
	slices.Sort(keys)
	return keys
}

// object is about as large and as compressible as a pod. It ends with a checksum of its key and body.
func object(number int, version int64) string {
	fixed := rand.New(rand.NewPCG(uint64(number), 0))
	moving := rand.New(rand.NewPCG(uint64(number), uint64(version)+1))
	value := append(make([]byte, 0, objectBytes+64), "k8s\x00\n\t\n\x02v1\x12\x03Pod\x12"...)
	for len(value) < bodyBytes {
		switch share := fixed.Float64(); {
		case share < wordShare:
			word := words[fixed.IntN(len(words))]
			value = append(append(value, '\n', byte(len(word))), word...)
		case share < fixedShare:
			value = appendID(value, fixed.Uint64())
		default:
			value = appendID(value, moving.Uint64())
		}
	}
	value = value[:bodyBytes]
	return string(binary.BigEndian.AppendUint32(value, checksum([]byte(objectKey(number)), value)))
}

func appendID(value []byte, id uint64) []byte {
	value = append(value, '\n', 16)
	for shift := 0; shift < 64; shift += 4 {
		value = append(value, "0123456789abcdef"[id>>shift&15])
	}
	return value
}

func checksum(key, body []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(key), crc32.IEEETable, body)
}

func verify(kv *mvccpb.KeyValue) error {
	value := kv.GetValue()
	if len(value) != objectBytes || binary.BigEndian.Uint32(value[bodyBytes:]) != checksum(kv.Key, value[:bodyBytes]) {
		return fmt.Errorf("missing or corrupt value of %q", kv.GetKey())
	}
	return nil
}
