# Bash cuts --addr=host:8502 into five words. This joins those before the cursor again.
_spine() {
    local joined=() piece previous
    for piece in "${COMP_WORDS[@]:0:COMP_CWORD}"; do
        if [[ $piece == [:=] || ${previous-} == [:=] ]]; then
            joined[${#joined[@]}-1]+=$piece
        else
            joined+=("$piece")
        fi
        previous=$piece
    done
    # The value after --service= is completed like that after --service.
    local COMP_WORDS=("${joined[@]%=}" "$2") COMP_CWORD=${#joined[@]}
    _clap_complete_spine "$@"
}
complete -o nospace -o bashdefault -F _spine spine
