# Fails if a StatefulSet of COUNT pods would leave a member of the store without its pod.
#
#   DEPLOYED_MEMBERS=PREVIOUS_COUNT sh check-members.sh RELEASE COUNT
release=$1
count=$2

refuse() {
    echo "members is $count, but $*"
    echo "A refused rollback stays pending. To end it, roll back to the revision that 'helm history' shows as deployed."
    exit 1
}

if members=$(timeout 30 tessaridb -e 'INFO FOR NODE'); then
    for pod in $(echo "$members" | grep -o "'$release-[0-9]*\.$release-peers:9180'" | cut -d . -f 1); do
        number=${pod##*-}
        if [ "$number" -ge "$count" ]; then
            refuse "pod $release-$number is still a member. Run DROP REPLICA tessaridb_$number, and wait for its end."
        fi
    done
# An upgrade may be the fix for a store that is down, so it may go on if it removes no pod.
elif [ "${DEPLOYED_MEMBERS:-0}" -gt "$count" ] || getent hosts "$release-$count.$release-peers" >/dev/null; then
    refuse "pod $release-$count may still be a member. Fix the error above, or keep the pod."
fi
