/* Keeps timed waits at their length under libfaketime.
 *
 * A Python that was built for an old C library, as conda-forge's are, computes the end of a wait from the wall clock,
 * and passes it to sem_timedwait. libfaketime does not translate that time, so with a clock that is a day ahead, each
 * wait would take a day.
 */
#define _GNU_SOURCE
#include <semaphore.h>
#include <stdint.h>
#include <time.h>

#define SECOND INT64_C(1000000000)

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    struct timespec wall, end;
    clock_gettime(CLOCK_REALTIME, &wall);
    clock_gettime(CLOCK_MONOTONIC, &end);

    /* The added second keeps the sum positive, so that the division rounds down. */
    int64_t nanoseconds = SECOND + end.tv_nsec + deadline->tv_nsec - wall.tv_nsec;
    end.tv_sec += deadline->tv_sec - wall.tv_sec + nanoseconds / SECOND - 1;
    end.tv_nsec = nanoseconds % SECOND;
    return sem_clockwait(semaphore, CLOCK_MONOTONIC, &end);
}
