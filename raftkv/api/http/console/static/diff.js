// A line-by-line diff of two texts.

const MAX_CELLS = 4_000_000;

// [[" " | "+" | "-", line]], with three lines around each change. A gap is ["…", ""].
export function diff(before, after) {
  const old = before.split("\n");
  const fresh = after.split("\n");
  let begin = 0;
  while (begin < old.length && begin < fresh.length && old[begin] === fresh[begin]) begin++;
  let end = 0;
  while (end < old.length - begin && end < fresh.length - begin && old.at(-1 - end) === fresh.at(-1 - end)) end++;
  const changed = middle(old.slice(begin, old.length - end), fresh.slice(begin, fresh.length - end));
  const same = (lines) => lines.map((line) => [" ", line]);
  return near([...same(old.slice(0, begin)), ...changed, ...same(old.slice(old.length - end))]);
}

// The longest common subsequence. Very long texts are treated as entirely changed.
function middle(old, fresh) {
  if (old.length * fresh.length > MAX_CELLS) {
    return [...old.map((line) => ["-", line]), ...fresh.map((line) => ["+", line])];
  }
  const width = fresh.length + 1;
  const common = new Uint32Array((old.length + 1) * width);
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = fresh.length - 1; j >= 0; j--) {
      common[i * width + j] = old[i] === fresh[j]
        ? common[(i + 1) * width + j + 1] + 1
        : Math.max(common[(i + 1) * width + j], common[i * width + j + 1]);
    }
  }
  const result = [];
  let i = 0;
  let j = 0;
  while (i < old.length || j < fresh.length) {
    if (i < old.length && j < fresh.length && old[i] === fresh[j]) {
      result.push([" ", old[i]]);
      i++;
      j++;
    } else if (j >= fresh.length || (i < old.length && common[(i + 1) * width + j] >= common[i * width + j + 1])) {
      result.push(["-", old[i++]]);
    } else {
      result.push(["+", fresh[j++]]);
    }
  }
  return result;
}

function near(lines) {
  const kept = lines.map((_, at) => lines.slice(Math.max(0, at - 3), at + 4).some(([kind]) => kind !== " "));
  return lines.flatMap((line, at) => (kept[at] ? [line] : at === 0 || kept[at - 1] ? [["…", ""]] : []));
}
