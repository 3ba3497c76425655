// `exchange BYTES MESSAGES ROUNDS` does with MPI what `exchange` in main.rs does with a job.
// Rank 0 prints the seconds that the rounds took.

#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>

int main(int argc, char **argv) {
    MPI_Init(&argc, &argv);
    int bytes = atoi(argv[1]);
    int messages = atoi(argv[2]);
    int rounds = atoi(argv[3]);
    int own, ranks;
    MPI_Comm_rank(MPI_COMM_WORLD, &own);
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);

    // All messages are sent from one buffer, and each is received into one that exists already.
    char *message = calloc(bytes, 1);
    char *buffers = calloc(bytes, messages * ranks);
    MPI_Request *requests = calloc(sizeof *requests, 2 * messages * ranks);

    double began = 0;
    // Round 0 opens the connections and touches the buffers, so it is not measured.
    for (int round = 0; round <= rounds; round++) {
        if (round == 1) began = MPI_Wtime();
        int pending = 0;
        // Posting the receives first spares MPI a copy of each early message.
        for (int slot = 0; slot < messages * ranks; slot++) {
            int peer = slot % ranks;
            if (peer == own) continue;
            char *buffer = buffers + (size_t)slot * bytes;
            MPI_Irecv(buffer, bytes, MPI_BYTE, peer, 0, MPI_COMM_WORLD, &requests[pending++]);
        }
        for (int slot = 0; slot < messages * ranks; slot++) {
            int peer = slot % ranks;
            if (peer == own) continue;
            MPI_Isend(message, bytes, MPI_BYTE, peer, 0, MPI_COMM_WORLD, &requests[pending++]);
        }
        MPI_Waitall(pending, requests, MPI_STATUSES_IGNORE);
    }

    if (own == 0) printf("%f\n", MPI_Wtime() - began);
    MPI_Finalize();
}
