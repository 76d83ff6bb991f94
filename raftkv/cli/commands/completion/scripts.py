"""The scripts for the shells. They only pass on the command line and show what `raftkv __complete` prints."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_BASH: Final = r"""# Completion of raftkv in bash.
_raftkv() {
    local line program=$1
    [[ $program == *raftkv ]] || program=raftkv
    COMPREPLY=()
    while IFS= read -r line; do
        COMPREPLY+=("$line")
    done < <("$program" __complete bash "${COMP_LINE:0:COMP_POINT}" "$COMP_WORDBREAKS" 2>/dev/null)
    [[ ${#COMPREPLY[@]} -gt 0 && ${COMPREPLY[0]} == *[/=] ]] && compopt -o nospace
}
complete -F _raftkv raftkv
"""

_ZSH: Final = r"""#compdef raftkv
# Completion of raftkv in zsh.
_raftkv() {
    local line name program=${(Q)words[1]}
    local -a names shown open
    [[ $program == *raftkv ]] || program=raftkv
    for line in "${(@f)$("$program" __complete zsh "${(@Q)words[2,CURRENT]}" 2>/dev/null)}"; do
        name=${line%%$'\t'*}
        [[ -z $name ]] && continue
        if [[ $name == *[/=] ]]; then
            open+=("$name")
        else
            names+=("$name")
            shown+=("${line/$'\t'/  -- }")
        fi
    done
    (( $#open )) && compadd -S '' -a open
    (( $#names )) && compadd -l -d shown -a names
    (( $#open + $#names ))
}
if [[ $funcstack[1] == _raftkv ]]; then
    _raftkv "$@"
else
    compdef _raftkv raftkv
fi
"""

_FISH: Final = r"""# Completion of raftkv in fish.
function __raftkv_complete
    set -l words (commandline -opc) (commandline -ct)
    set -l program $words[1]
    string match -q '*raftkv' -- $program; or set program raftkv
    $program __complete fish $words[2..-1] 2>/dev/null
end
complete -c raftkv -f -a '(__raftkv_complete)'
"""

SCRIPTS: Final[Mapping[str, str]] = {"bash": _BASH, "zsh": _ZSH, "fish": _FISH}
