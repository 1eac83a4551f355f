# shellcheck shell=sh
# Let the node use Postfix's sendmail. The node gains no privileges, so the set-group-ID bit of postdrop has no effect.

! getent group postdrop >/dev/null || usermod --append --groups postdrop @USER@
